package extract

import (
	"context"
	"errors"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/pagelist"
)

// skipOmitted fills x.skipped from the backup's page hashes, and creates the omitted files of those
// objects. Without hashes, every object is read.
func (x *extraction) skipOmitted(ctx context.Context) error {
	skipped, isRestored := map[string]bool{}, map[pagelist.Path]bool{}
	holes := map[string][]pagelist.Entry{}
	for i, b := range x.Backup.Chain() {
		err := x.Archive.WalkHashes(ctx, b, func(object string, e pagelist.Entry, _ pagelist.Source) error {
			if i == 0 { // the newest backup defines the files
				isRestored[e.Path] = e.Dir || !x.Omit(e)
			}
			if i == 0 && !isRestored[e.Path] {
				holes[object] = append(holes[object], e)
			}
			wasSkipped, seen := skipped[object]
			skipped[object] = (wasSkipped || !seen) && !isRestored[e.Path]
			return nil
		})
		if errors.Is(err, archive.ErrNoHashes) {
			return nil
		} else if err != nil {
			return err
		}
	}
	x.skipped = skipped
	for key, entries := range holes {
		for _, e := range entries {
			x.total -= e.Size
			if !skipped[key] {
				continue
			}
			if err := (&object{extraction: x}).define(e, nil); err != nil {
				return err
			}
		}
	}
	return nil
}
