package filetree

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"maps"
	"path"
	"slices"
	"sort"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
)

// Prune deletes the versions that no restore to cutoff or later needs, and then the objects that only they have used.
func (t *Tracker) Prune(ctx context.Context, cutoff time.Time) error {
	if !t.hasStarted() {
		return nil
	}
	var keys []string
	t.update(func() {
		expired := t.journal.expire(cutoff.UnixNano())
		if len(expired) == 0 {
			return
		}
		t.expired = append(t.expired, expired...)
		used, deleted := t.journal.parts(), map[string]bool{}
		maps.Copy(used, t.uploader.inTransit)
		for _, v := range expired {
			for _, p := range v.Parts {
				if _, isUsed := used[p.Object]; isUsed || deleted[p.Object] {
					continue
				}
				deleted[p.Object], keys = true, append(keys, keyOf(p.Object))
				delete(t.lost, p.Object)
			}
		}
		maps.DeleteFunc(t.byHash, func(_ string, p Part) bool { return deleted[p.Object] })
	})
	if len(keys) == 0 {
		return nil
	}
	if err := t.Objects.Large.Delete(ctx, keys...); err != nil { // an audit finds what is left
		return fmt.Errorf("delete expired files: %w", err)
	}
	return nil
}

// Audit lists the objects. It has the missing and the unreadable ones uploaded again. Those that the journal
// does not know may belong to another history, as before a rollback, so they expire a whole retention from now.
func (t *Tracker) Audit(ctx context.Context) error {
	var expected map[string]Part
	t.update(func() { expected = t.journal.parts() })
	objects, err := t.Objects.Large.List(ctx, objectsDir, "")
	if err != nil {
		return fmt.Errorf("list the contents of files: %w", err)
	}
	unreadable, err := t.findUnreadable(ctx, objects)
	if err != nil {
		return fmt.Errorf("read the oldest file in the bucket: %w", err)
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	known, orphans := t.journal.parts(), &Version{Kind: Orphan}
	for _, o := range objects {
		name := path.Base(o.Key)
		delete(expected, name)
		if _, isKnown := known[name]; !isKnown && isObjectName(name) {
			orphans.Parts = append(orphans.Parts, Part{Object: name})
		}
	}
	if len(orphans.Parts) > 0 {
		t.journal[""], t.unsaved = append(t.journal[""], orphans), append(t.unsaved, orphans)
	}
	for object := range expected {
		t.lost[object] = true
	}
	for _, p := range unreadable {
		t.lost[p.Object] = true
	}
	var damaged int
	for name := range t.journal {
		if v := t.journal.current(name); v.isRegular() && slices.ContainsFunc(v.Parts, func(p Part) bool { return t.lost[p.Object] }) {
			t.uploads.backlog = append(t.uploads.backlog, name)
			t.uploads.wake.Send()
			damaged++
		}
	}
	if damaged > 0 {
		t.Log.Warn("the bucket lacks files or has them for an earlier key, uploading them again", "files", damaged)
	}
	return nil
}

// findUnreadable returns the parts of current files that were encrypted for a key which has been dropped since.
// Those are older than all others, so it usually reads one object.
func (t *Tracker) findUnreadable(ctx context.Context, objects []bucket.Object) (unreadable []Part, err error) {
	current := map[string]Part{}
	t.update(func() {
		for name := range t.journal {
			if v := t.journal.current(name); v.isRegular() {
				for _, p := range v.Parts {
					current[p.Object] = p
				}
			}
		}
	})
	slices.SortFunc(objects, func(a, b bucket.Object) int { return a.Modified.Compare(b.Modified) })
	var parts []Part
	for _, o := range objects {
		if p, isCurrent := current[path.Base(o.Key)]; isCurrent {
			parts = append(parts, p)
		}
	}
	opens := func(i int) bool {
		readErr := t.Objects.get(ctx, parts[i], io.Discard)
		if !isLost(readErr) {
			err = cmp.Or(err, readErr)
		}
		return !isLost(readErr)
	}
	if len(parts) == 0 || opens(0) {
		return nil, err
	}
	firstReadable := 1 + sort.Search(len(parts)-1, func(i int) bool { return opens(i + 1) })
	return parts[:firstReadable], err
}
