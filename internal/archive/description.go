package archive

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// DescriptionFile is the entry of the stored settings that describes the cluster. As part of them, it
// is encrypted, audited, copied and pruned without a request of its own. An earlier version restores
// it as a file, which nothing reads.
const DescriptionFile = "holdfast-cluster.json"

// ErrNoDescription means that an earlier version or another program wrote the archive.
var ErrNoDescription = errors.New("the archive has no description of its cluster")

// ReadDescription returns the latest description of the cluster, and when it was stored.
func (a *Archive) ReadDescription(ctx context.Context) ([]byte, time.Time, error) {
	all, err := a.listSettings(ctx)
	if err != nil {
		return nil, time.Time{}, fmt.Errorf("list the stored settings: %w", err)
	}
	if len(all) == 0 {
		if _, err := a.requireIdentity(ctx); err != nil {
			return nil, time.Time{}, err
		}
		return nil, time.Time{}, ErrNoDescription
	}
	latest := all[len(all)-1]
	files, err := getJSON[ConfigFiles](ctx, a, latest.Key)
	if err == nil && files[DescriptionFile] == nil {
		err = ErrNoDescription
	}
	return files[DescriptionFile], latest.Time, err
}
