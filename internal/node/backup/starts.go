package backup

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// Every member remembers the cluster's latest cold starts. See archive.ColdStart.

const (
	startsName   = "archive-starts.json"
	startsFormat = 1
	maxStarts    = 4
)

type startsFile struct {
	Format int                 `json:"format"`
	Starts []archive.ColdStart `json:"starts"`
}

func readStarts(stateDir string) []archive.ColdStart {
	var f startsFile
	text, _ := os.ReadFile(filepath.Join(stateDir, startsName))
	if json.Unmarshal(text, &f) != nil || f.Format != startsFormat {
		return nil
	}
	return f.Starts
}

// saveStarts writes starts unless they are saved, and returns what the file then holds.
func (s *Service) saveStarts(starts, saved []archive.ColdStart) []archive.ColdStart {
	if slices.EqualFunc(starts, saved, func(a, b archive.ColdStart) bool { return a.Commit.Equal(b.Commit) }) {
		return saved
	}
	text, err := json.Marshal(startsFile{startsFormat, starts})
	if err != nil || atomicfile.Write(filepath.Join(s.StateDir, startsName), text, 0o600) != nil {
		return saved // the next tick tries again
	}
	return starts
}

func (s *Service) starts() []archive.ColdStart {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.shared.Starts
}

// noteStart keeps the first commit since this agent started, unless it has followed another primary.
func (s *Service) noteStart(start archive.ColdStart) {
	s.share(func(x *Shared) {
		if !s.coldSince.IsZero() && start.Commit.After(s.coldSince) {
			x.Starts = append(slices.Clone(x.Starts[max(0, len(x.Starts)-maxStarts+1):]), start)
			s.coldSince = time.Time{}
		}
	})
}
