package hetzner

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"

	"github.com/holdfast-db/holdfast/internal/sys/filelock"
)

// Clean deletes the resources of this user's dead runs, or those of the run named
// by --run. It cannot tell whether a run from elsewhere is alive, so it only lists those.
func (p *provider) Clean(ctx context.Context) ([]string, error) {
	runs := map[string][]resource{}
	for _, id := range localRuns(p.stateDir, p.client.project) {
		runs[id] = nil
	}
	for _, in := range deletionOrder {
		if err := p.client.impatient().retry(ctx, func() error {
			found, err := p.client.list(ctx, in, "")
			for _, r := range found {
				runs[r.run()] = append(runs[r.run()], r)
			}
			return err
		}); err != nil {
			return nil, err
		}
	}
	var removed []string
	var failed error
	for _, id := range slices.Sorted(maps.Keys(runs)) {
		if p.onlyRun == "" || p.onlyRun == id {
			deleted, err := p.cleanRun(ctx, id, runs[id])
			failed = errors.Join(failed, err)
			for _, name := range deleted {
				removed = append(removed, "deleted "+name)
			}
		}
	}
	return removed, failed
}

func (p *provider) cleanRun(ctx context.Context, id string, found []resource) ([]string, error) {
	dir, err := lockRunDir(p.stateDir, id)
	switch {
	case err == nil:
		deleted, err := p.client.sweep(ctx, id)
		return deleted, errors.Join(err, dir.release(err == nil))
	case errors.Is(err, filelock.ErrLocked):
		p.progress(fmt.Sprintf("Kept run %s: it is still running on this machine.", id))
	case !errors.Is(err, fs.ErrNotExist):
		return nil, err
	case p.onlyRun == id:
		return p.client.sweep(ctx, id)
	case len(found) > 0:
		p.progress(fmt.Sprintf("Kept run %s (%d resources, created %s): another user or machine started it. "+
			"If it has ended, delete it with `holdfast lab clean --place hetzner --run %[1]s`.", id, len(found), found[0].Created))
	}
	return nil, nil
}
