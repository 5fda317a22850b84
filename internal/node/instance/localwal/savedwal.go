// Package localwal reads this node's WAL, manages its timeline history files, and saves diverged WAL.
package localwal

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// Files manages timeline history files and saved diverged WAL. All its state is in files.
type Files struct {
	*pgenv.Env
}

// Limits on saved WAL, in bytes. It is kept for investigation and must not fill the disk.
const (
	SavedMaxEach  = 1 << 30
	savedMaxTotal = 4 << 30
	savedMinFree  = 1 << 30 // left free, or 5% of the file system if that is less
)

// savedTimeFormat prefixes directory names, so that they sort by age.
const savedTimeFormat = "20060102T150405.000000"

// SavedNote is the note.json that describes saved WAL.
type SavedNote struct {
	Why      string              `json:"Why"`
	Time     time.Time           `json:"Time"`
	Node     cluster.NodeID      `json:"Node"`
	Member   cluster.Incarnation `json:"Member"`
	Upstream cluster.NodeID      `json:"Upstream"`
	Fork     string              `json:"Fork"` // the upstream lacks what comes after this
	End      string              `json:"End"`  // where the WAL ended
	History  []cluster.Branch    `json:"History"`
	Segments []string            `json:"Segments"`
	LeftOut  []string            `json:"LeftOut"` // did not fit within the bounds
	Read     string              `json:"Read"`
}

// SavedDir is where diverged WAL is saved.
func (wf *Files) SavedDir() string { return filepath.Join(wf.StateDir, "aside") }

// SavedWAL returns the directory of the saved WAL, and measures it.
func (wf *Files) SavedWAL() (dir string, bytes int64) {
	dir = wf.SavedDir()
	return dir, diskspace.TreeSize(dir)
}

// Save durably copies WAL from fork onwards into the state directory, oldest first. It returns
// the location and whether everything fitted. A non-empty dir resumes an earlier attempt.
func (wf *Files) Save(ctx context.Context, n SavedNote, rep wal.Report, fork cluster.LSN, dir string) (at string, whole bool, err error) {
	source := filepath.Join(wf.DataDir, "pg_wal")
	names, err := segmentsFrom(source, rep.SegSize, fork, rep.End)
	if err != nil {
		return dir, false, fmt.Errorf("save WAL: %w", err)
	}
	if len(names) == 0 {
		return dir, true, nil
	}
	n.Time, n.Node, n.History = time.Now().UTC(), wf.Self, rep.History
	n.Fork, n.End = wal.Text(fork), wal.Text(rep.End)
	n.Read = fmt.Sprintf("pg_waldump -p . %s", names[0])
	space, err := wf.pruneSaved()
	if err != nil {
		return dir, false, fmt.Errorf("save WAL: %w", err)
	}
	missing := slices.DeleteFunc(slices.Clone(names), func(name string) bool {
		st, err := os.Stat(filepath.Join(dir, name))
		return dir != "" && err == nil && uint64(st.Size()) == rep.SegSize
	})
	fit := min(len(missing), int(space/int64(rep.SegSize)))
	n.LeftOut = missing[fit:]
	n.Segments = slices.DeleteFunc(names, func(name string) bool { return slices.Contains(n.LeftOut, name) })
	if len(n.LeftOut) > 0 {
		wf.Log.Warn("not enough disk space to save all diverged WAL", "kept", len(n.Segments), "skipped", len(n.LeftOut))
	}
	if fit == 0 && (len(missing) > 0 || fileops.Exists(filepath.Join(dir, "note.json"))) {
		return dir, len(missing) == 0, nil
	}
	if dir == "" {
		dir = filepath.Join(wf.SavedDir(), n.Time.Format(savedTimeFormat))
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return dir, false, fmt.Errorf("save WAL: %w", err)
	}
	files := slices.Clone(missing[:fit])
	for _, b := range rep.History {
		if name := wal.HistoryName(b.Timeline); fileops.Exists(filepath.Join(source, name)) {
			files = append(files, name)
		}
	}
	for _, name := range files {
		if ctx.Err() != nil {
			return dir, false, context.Cause(ctx)
		}
		if err := fileops.Copy(filepath.Join(source, name), filepath.Join(dir, name)); err != nil {
			return dir, false, fmt.Errorf("save WAL: %w", err)
		}
	}
	text, err := json.MarshalIndent(n, "", "  ")
	if err != nil {
		return dir, false, err
	}
	if err := fileops.WritePrivate(filepath.Join(dir, "note.json"), append(text, '\n')); err != nil {
		return dir, false, fmt.Errorf("save WAL: %w", err)
	}
	wf.Log.Warn("saved WAL before rebuild", "reason", n.Why, "directory", dir, "from", n.Fork, "to", n.End, "segments", len(n.Segments))
	return dir, len(n.LeftOut) == 0, errors.Join(atomicfile.SyncDir(dir), atomicfile.SyncDir(wf.SavedDir()), atomicfile.SyncDir(wf.StateDir))
}

// pruneSaved removes the oldest saved WAL as needed and returns how many bytes may be saved.
func (wf *Files) pruneSaved() (int64, error) {
	dir := wf.SavedDir()
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return 0, err
	}
	entries, err := os.ReadDir(dir) // sorted: the oldest first
	if err != nil {
		return 0, err
	}
	sizes := make([]int64, len(entries))
	total := int64(0)
	for n, e := range entries {
		sizes[n] = diskspace.TreeSize(filepath.Join(dir, e.Name()))
		total += sizes[n]
	}
	for n, e := range entries {
		if total+SavedMaxEach <= savedMaxTotal {
			break
		}
		if err := os.RemoveAll(filepath.Join(dir, e.Name())); err != nil {
			return 0, err
		}
		total -= sizes[n]
	}
	free, size, err := diskspace.Stat(dir)
	if err != nil {
		return 0, err
	}
	stays := min(savedMinFree, size/20) // small disks cannot spare savedMinFree
	return max(0, min(SavedMaxEach, free-stays)), nil
}

// segmentsFrom lists the segments that hold anything between two positions, by
// position and then by timeline.
func segmentsFrom(dir string, size uint64, from, to cluster.LSN) ([]string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	var found []wal.Segment
	for _, e := range entries {
		s, ok := wal.ParseSegment(e.Name(), size)
		if ok && s.End > wal.LSN(from) && s.Start < wal.LSN(to) {
			found = append(found, s)
		}
	}
	slices.SortFunc(found, func(a, b wal.Segment) int { return cmp.Or(cmp.Compare(a.Start, b.Start), a.Compare(b)) })
	names := make([]string, len(found))
	for n, s := range found {
		names[n] = s.Name()
	}
	return names, nil
}

// moveToSaved moves files from pg_wal to the saved WAL.
func (wf *Files) moveToSaved(what, from string, names []string) error {
	if len(names) == 0 {
		return nil
	}
	if _, err := wf.pruneSaved(); err != nil {
		return err
	}
	to := filepath.Join(wf.SavedDir(), time.Now().UTC().Format(savedTimeFormat)+"-"+what)
	if err := os.MkdirAll(to, 0o700); err != nil {
		return err
	}
	for _, name := range names {
		if err := fileops.Copy(filepath.Join(from, name), filepath.Join(to, name)); err != nil {
			return fmt.Errorf("save %s: %w", name, err)
		}
	}
	if err := errors.Join(atomicfile.SyncDir(to), atomicfile.SyncDir(wf.SavedDir())); err != nil {
		return err
	}
	for _, name := range names {
		if err := os.Remove(filepath.Join(from, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// QueueForArchiver marks a file in pg_wal as ready for archive_command. It returns
// fs.ErrNotExist if the file is gone.
func (wf *Files) QueueForArchiver(name string) error {
	dir := filepath.Join(wf.DataDir, "pg_wal")
	status := filepath.Join(dir, "archive_status", name)
	return wf.User.As(func() error {
		if _, err := os.Stat(filepath.Join(dir, name)); err != nil {
			return err
		}
		if err := os.Rename(status+".done", status+".ready"); !errors.Is(err, os.ErrNotExist) {
			return err
		}
		return os.WriteFile(status+".ready", nil, 0o600)
	})
}
