package archive

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
)

const successorKey = "holdfast/successor.json"

// nextArchive names the archive beside this one in which the cluster went on after a major upgrade.
type nextArchive struct {
	Name string `json:"name"`
}

// SetSuccessor records that later commits are in the archive of that name.
func (a *Archive) SetSuccessor(ctx context.Context, name string) error {
	if have, err := getJSON[nextArchive](ctx, a, successorKey); err == nil && have.Name == name {
		return nil
	}
	return putJSON(ctx, a, successorKey, nextArchive{name})
}

// Successor returns the URL of the archive that continues this one, or "".
func (a *Archive) Successor(ctx context.Context) (string, error) {
	next, err := getJSON[nextArchive](ctx, a, successorKey)
	switch {
	case errors.Is(err, bucket.ErrNotFound):
		return "", nil
	case err != nil:
		return "", fmt.Errorf("cannot tell whether a major upgrade has ended %s: %w", a.URL(), err)
	}
	return strings.TrimSuffix(strings.TrimRight(a.URL(), "/"), a.Cluster) + next.Name, nil
}
