package archive

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/postgres"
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

// Predecessors returns the readable archives from before major upgrades, the latest first.
func (a *Archive) Predecessors(ctx context.Context) (all []*Archive) {
	var name string
	var names []string
	for major := postgres.MaxMajor; major >= postgres.MinMajor; major-- {
		if name != "" {
			names = append(names, cluster.UpgradedArchive(name, major))
		} else if before, ok := strings.CutSuffix(a.Cluster, cluster.UpgradedArchive("", major)); ok {
			name = before
		}
	}
	if name == "" || a.parent == nil {
		return nil
	}
	for _, name := range append(names, name) {
		old := &Archive{Cluster: name, Bucket: bucket.Sub(a.parent, name), parent: a.parent, recipients: a.recipients, identities: a.identities}
		if next, _ := old.Successor(ctx); next != "" {
			all = append(all, old)
		}
	}
	return all
}
