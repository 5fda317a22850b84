package localwal

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// ReserveTimelines creates the missing history files below t, so that Postgres picks t at
// promotion. h is the directory's history. Reserved files name no ancestor, or the standby
// could adopt one as its target. The returned function waits for the flush, which followers
// need after a power loss.
func (wf *Files) ReserveTimelines(h []cluster.Branch, t cluster.Timeline) (flushed func() error, err error) {
	dir := filepath.Join(wf.DataDir, "pg_wal")
	var made []string
	for n := cluster.Timeline(2); n < t; n++ {
		path := filepath.Join(dir, wal.HistoryName(n))
		if fileops.Exists(path) {
			continue
		}
		text := []byte(wal.Reserved)
		if at := slices.IndexFunc(h, func(b cluster.Branch) bool { return b.Timeline == n }); at >= 0 {
			text = wal.FormatHistory(h[:at+1], "a former timeline") // a base backup may omit it
		}
		if err := wf.WriteVolatile(path, text); err != nil {
			return nil, fmt.Errorf("reserve timeline %d: %w", n, err)
		}
		made = append(made, path)
	}
	done := make(chan error, 1)
	go func() {
		var errs error
		for _, path := range made {
			errs = errors.Join(errs, atomicfile.SyncDir(path)) // works for files too
		}
		if len(made) > 0 {
			errs = errors.Join(errs, atomicfile.SyncDir(dir))
		}
		done <- errs
	}()
	return func() error { return <-done }, nil
}

// RemoveUnusedHistories removes history files above timeline own, which failed promotions
// leave behind, and saves their segments. A standby would target the newest and fail to start,
// or fork from it. On a running server only reserved files above every started timeline are
// removed.
func (wf *Files) RemoveUnusedHistories(own cluster.Timeline, running bool) error {
	dir := filepath.Join(wf.DataDir, "pg_wal")
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	segments, newest := map[cluster.Timeline][]string{}, own
	above := map[cluster.Timeline]bool{} // value: reserved
	for _, e := range entries {
		name := e.Name()
		var n uint32
		if _, err := fmt.Sscanf(name, "%08X", &n); err != nil {
			continue
		}
		t := cluster.Timeline(n)
		switch {
		case name == wal.HistoryName(t) && t > own:
			above[t] = isReserved(filepath.Join(dir, name), t)
			if !above[t] {
				newest = max(newest, t)
			}
		case len(name) == 24 && t > own:
			segments[t] = append(segments[t], name)
		}
	}
	gone := false
	for t, reserved := range above {
		if running && (!reserved || t < newest) {
			continue
		}
		if err := wf.moveToSaved(fmt.Sprintf("unfinished-timeline-%d", t), dir, segments[t]); err != nil {
			return err
		}
		if err := os.Remove(filepath.Join(dir, wal.HistoryName(t))); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
		gone = true
	}
	if !gone {
		return nil
	}
	return atomicfile.SyncDir(dir)
}

// StartedAbove reports whether a timeline above own was started by a primary whose first
// record never arrived.
func (wf *Files) StartedAbove(own cluster.Timeline) (bool, error) {
	dir := filepath.Join(wf.DataDir, "pg_wal")
	all, err := filepath.Glob(filepath.Join(dir, "*.history"))
	for _, path := range all {
		var n uint32
		if _, scanErr := fmt.Sscanf(filepath.Base(path), "%08X.history", &n); scanErr == nil && cluster.Timeline(n) > own && !isReserved(path, cluster.Timeline(n)) {
			return true, nil
		}
	}
	return false, err
}

func isReserved(path string, t cluster.Timeline) bool {
	b, err := os.ReadFile(path)
	if err != nil {
		return false
	}
	_, reserved, err := wal.ParseHistory(t, b)
	return err == nil && reserved
}

// CheckPromoted checks that the new timeline is the one that was asked for, and returns
// the history.
func (wf *Files) CheckPromoted(was []cluster.Branch, t cluster.Timeline, fork cluster.LSN) ([]cluster.Branch, error) {
	b, err := os.ReadFile(filepath.Join(wf.DataDir, "pg_wal", wal.HistoryName(t)))
	if err != nil {
		return nil, fmt.Errorf("promoted, but not to timeline %d: %w", t, err)
	}
	h, _, err := wal.ParseHistory(t, b)
	if err != nil {
		return nil, err
	}
	if want := append(slices.Clone(was), cluster.Branch{Timeline: t, Fork: fork}); !slices.Equal(h, want) {
		return nil, fmt.Errorf("promoted to timelines %s, expected %s", FormatTimelines(h), FormatTimelines(want))
	}
	return h, nil
}

// CheckNotDiverged refuses WAL that is not in the cluster's history. Postgres accepts a
// standby that passed the fork within one segment, and counts its old position as an
// acknowledgement on the new timeline.
func (wf *Files) CheckNotDiverged(rep wal.Report) error {
	chain, err := wf.Chain()
	if err != nil || len(chain) == 0 {
		return err
	}
	if _, common, diverged := cluster.Locate(chain, rep.History, rep.End); common == 0 || diverged {
		return fmt.Errorf("local WAL (end %s, timelines %s) has diverged from the cluster (timelines %s): the node must be rewound first", wal.Text(rep.End), FormatTimelines(rep.History), FormatTimelines(chain))
	}
	return nil
}

// ConsistencyUnreachable reports whether the minimum recovery point is off the cluster's
// history. That happens when a rewind's source dies before it streams the WAL for the copied
// pages.
func (wf *Files) ConsistencyUnreachable(rep wal.Report) bool {
	if rep.MinRecovery <= rep.End {
		return false
	}
	chain, err := wf.Chain()
	if err != nil || len(chain) == 0 {
		return false
	}
	h, err := ReadHistory(filepath.Join(wf.DataDir, "pg_wal"), rep.MinRecoveryTimeline)
	if err != nil {
		return false
	}
	_, common, diverged := cluster.Locate(chain, h, rep.MinRecovery)
	return common < len(chain) && (common == 0 || diverged) // otherwise chain may just be stale
}

// ReadHistory reads a timeline's history file; the first timeline has none.
func ReadHistory(walDir string, tl cluster.Timeline) ([]cluster.Branch, error) {
	if tl == 1 {
		return []cluster.Branch{{Timeline: 1}}, nil
	}
	data, err := os.ReadFile(filepath.Join(walDir, wal.HistoryName(tl)))
	if err != nil {
		return nil, err
	}
	h, _, err := wal.ParseHistory(tl, data)
	return h, err
}

// FormatTimelines formats a history for messages.
func FormatTimelines(h []cluster.Branch) string {
	var b strings.Builder
	for n, x := range h {
		if n > 0 {
			b.WriteString(", ")
		}
		fmt.Fprintf(&b, "%d from %s", x.Timeline, wal.Text(x.Fork))
	}
	return b.String()
}
