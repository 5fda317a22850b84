package filetree

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/sqlite/commitlog"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
)

// Tail is the changes in a commit log that the bucket lacks.
type Tail struct {
	changes map[string][]loggedChange
	late    []Late
}

type loggedChange struct {
	streamed
	contents commitlog.FileChange
	isRemote bool // its parts name objects in the bucket
}

// ReadTail leaves out the changes that the journal has overtaken.
func (j Journal) ReadTail(logged []commitlog.FileChange) (Tail, error) {
	t := Tail{changes: map[string][]loggedChange{}}
	for _, c := range logged {
		if !layout.MayBeOtherFile(c.Name) {
			return t, fmt.Errorf("%w: it has the name %q", ErrDamaged, c.Name)
		}
		description, err := c.Description()
		if err != nil {
			return t, err
		}
		if !c.IsWhole {
			late := Late{Version: Version{Kind: Regular, Read: math.MaxInt64}, Open: true} // release 1.1 gives only the name
			if len(description) > 0 {
				late = Late{}
				if err := json.Unmarshal(description, &late); err != nil {
					return t, fmt.Errorf("%w: %q: %w", ErrDamaged, c.Name, err)
				}
			}
			late.Name = c.Name
			t.late = append(t.late, late)
			continue
		}
		change := loggedChange{contents: c}
		if err := json.Unmarshal(description, &change.streamed); err != nil {
			return t, fmt.Errorf("%w: %q: %w", ErrDamaged, c.Name, err)
		}
		change.Name, change.Mode = c.Name, change.Mode.Perm()
		change.isRemote = len(change.Parts) > 0 && !slices.ContainsFunc(change.Parts, Part.isUnsound)
		if change.isRegular() && !change.isRemote && change.Offset+c.Size() != change.Size { // a mark covers its beginning, so the bucket has it
			continue
		}
		if change.Offset == 0 {
			delete(t.changes, c.Name)
		}
		if stored := j.current(c.Name); stored == nil || change.Read > stored.Read {
			t.changes[c.Name] = append(t.changes[c.Name], change)
		}
	}
	return t, nil
}

// Lacks returns the files that are late in the tail or in the catalog, and that neither of those has.
func (t Tail) Lacks(j Journal, inCatalog []Late) []Late {
	return lacking(slices.Concat(inCatalog, t.late), func(name string) *Version {
		if changes := t.changes[name]; len(changes) > 0 {
			return &changes[len(changes)-1].Version
		}
		return j.current(name)
	})
}

// TakeBack is Journal.TakeBack for a tail that continues j.
func (t Tail) TakeBack(j Journal, began int64) {
	maps.DeleteFunc(t.changes, func(name string, changes []loggedChange) bool {
		last := changes[len(changes)-1]
		return last.Changed > began && (last.Kind == Deleted || last.repeats(j[name]))
	})
}

// IsIn reports whether a directory has every change, or a later state of its path.
func (t Tail) IsIn(dir string) bool {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return false
	}
	defer func() { _ = root.Close() }()
	for name, changes := range t.changes {
		last := changes[len(changes)-1]
		if local, _, err := look(root, name); last.exists() && (err != nil || !last.looksLike(local)) {
			return false
		}
	}
	return true
}

// Replay applies a tail to a directory that has the journal's state. It returns the paths that it has deleted,
// and those that it could not bring up to date.
func (m *Mirror) Replay(ctx context.Context, t Tail) (deleted map[string]bool, failed []string, err error) {
	deleted = map[string]bool{}
	if len(t.changes) == 0 {
		return deleted, nil, nil
	}
	names := slices.Sorted(maps.Keys(t.changes))
	err = m.within(names, func() error {
		for _, name := range slices.Backward(names) {
			c := t.changes[name][0]
			if c.Kind != Deleted || !m.Journal.Has(name) {
				continue
			}
			deleted[name] = true
			if err := m.remove(name); err != nil {
				return fmt.Errorf("delete %s: %w", name, err)
			}
		}
		var all errgroup.Group
		all.SetLimit(parallel)
		for _, name := range names {
			all.Go(func() error {
				applies, err := m.replayPath(ctx, t.changes[name])
				m.mu.Lock()
				defer m.mu.Unlock()
				if !applies {
					failed = append(failed, name)
				}
				return err
			})
		}
		return all.Wait()
	})
	return deleted, failed, err
}

// replayPath reports false if the file lacks what an append continues.
func (m *Mirror) replayPath(ctx context.Context, changes []loggedChange) (applies bool, err error) {
	first := changes[0]
	if !first.exists() || m.IsMember(layout.DatabaseOf(first.Name)) {
		return true, nil
	}
	switch {
	case first.isRemote:
		err = m.fetch(ctx, &first.Version)
	case first.Offset == 0:
		first.Parts = nil
		err = m.place(&first.Version, func(to *os.File, _ int) error { return first.contents.CopyTo(to) })
	default:
		return m.replayAppends(changes)
	}
	if err != nil {
		return true, fmt.Errorf("apply the commit log to %s: %w", first.Name, err)
	}
	return m.replayAppends(changes[1:])
}

func (m *Mirror) replayAppends(changes []loggedChange) (applies bool, err error) {
	if len(changes) == 0 {
		return true, nil
	}
	first, last := changes[0], changes[len(changes)-1]
	if !isBelowDirectories(m.Root, first.Name) || !layout.IsRegular(filepath.Join(m.Root, first.Name)) {
		return false, nil
	}
	if err := m.root.Chmod(first.Name, 0o600); err != nil {
		return true, err
	}
	f, err := m.root.OpenFile(first.Name, os.O_RDWR, 0)
	if err != nil {
		return true, err
	}
	defer func() { _ = f.Close() }()
	if edges, err := edgesOf(f, first.Offset); err != nil || edges != first.BaseEdges {
		return false, m.root.Chmod(first.Name, last.Mode)
	}
	for _, c := range changes {
		if err := c.contents.CopyTo(io.NewOffsetWriter(f, c.Offset)); err != nil {
			return true, fmt.Errorf("apply the commit log to %s: %w", c.Name, err)
		}
	}
	if err := m.setAttributes(last.Name, &last.Version); err != nil {
		return true, err
	}
	return true, f.Sync()
}
