package pagecheck

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/alarm"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// Postgres takes a zeroed or missing page for free space, and trusts an outdated or foreign one.
// What a primary then writes there replaces the good copies on every member.

var alarmRowsLost = alarm.Define("rows-lost")

// overwrittenFile has a line for each such relation, until a person removes it.
const overwrittenFile = "rows-lost"

// overwritten reports whether the block of f, which is no longer damaged, was changed or cut off by
// this member as the primary.
func (e evidence) overwritten(f Finding, chain []cluster.Branch) bool {
	if f.Led == 0 || !e.shared || f.File != f.File.main() || !slices.Contains([]Problem{Zeroed, Truncated, Missing, Outdated, Outvoted, Disputed}, f.Problem) {
		return false
	}
	now := e.mine.page(int(f.Block % chunkBlocks))
	later := slices.IndexFunc(chain, func(b cluster.Branch) bool { return b.Timeline > f.Led })
	if now.State == absent { // the peers agree, so it was truncated through WAL
		return later < 0
	}
	if f.GoodKin != 0 && f.GoodKin == now.Kin && f.Problem != Outdated { // Postgres had a good copy in its buffers
		return false
	}
	return now.State == valid && now.LSN > f.LedEnd && (later < 0 || now.LSN <= chain[later].Fork)
}

func (s *Service) noteOverwritten(f Finding) {
	path := filepath.Join(s.StateDir, overwrittenFile)
	text, _ := os.ReadFile(path)
	text = fmt.Appendf(text, "%s from block %d, for which use --to-time %s\n", f.Relation, f.Block, f.Found.UTC().Format(time.RFC3339))
	if err := atomicfile.Write(path, text, 0o600); err != nil {
		s.Log.Error("cannot record that a damaged page was overwritten", "relation", f.Relation, "error", err)
	}
}

func (s *Service) showOverwritten() {
	path, text := filepath.Join(s.StateDir, overwrittenFile), ""
	if lines, _ := os.ReadFile(path); len(lines) > 0 {
		text = fmt.Sprintf("%s wrote over damaged pages while it was the primary, so every member may lack their rows: %s. Compare with a branch from `holdfast branch create` before the retention removes it, or REINDEX an index. "+
			"Remove %s to end this alarm", s.Self, strings.ReplaceAll(strings.TrimSpace(string(lines)), "\n", "; "), path)
	}
	s.Alarms.Set(alarmRowsLost, text)
}
