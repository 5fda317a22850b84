package backup

import (
	"context"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/description"
)

// descriptionWait is how long a restored cluster waits for a bucket before it starts without the description.
const descriptionWait = time.Minute

// SourceDescription returns the description in from_archive. The error may be archive.ErrNoDescription.
func SourceDescription(ctx context.Context, c config.FromArchive) (description.Description, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*descriptionWait)
	defer cancel()
	ctx = archive.ProgressFunc(nil).WaitOutOutages(ctx, descriptionWait)
	a, _, err := openSource(ctx, c)
	if err != nil {
		return description.Description{}, err
	}
	data, _, err := a.ReadDescription(ctx)
	if err != nil {
		return description.Description{}, err
	}
	return description.Parse(data)
}
