package backup

import (
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

// Every member remembers the cluster's latest cold starts. See archive.ColdStart.

const maxStarts = 4

type startsFile struct {
	Format int                    `json:"format"`
	Starts []archiveapi.ColdStart `json:"starts"`
}

func (s *Service) saveStarts(starts []archiveapi.ColdStart) {
	if len(starts) > 0 || s.files.starts.Exists() {
		s.files.starts.Keep(startsFile{fileFormat, starts}, s.Log)
	}
}

func (s *Service) starts() []archiveapi.ColdStart {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.shared.Starts
}

// noteStart keeps the first commit since this agent started, unless it has followed another primary.
func (s *Service) noteStart(start archiveapi.ColdStart) {
	s.share(func(x *api.SharedArchiveStatus) {
		if !s.coldSince.IsZero() && start.Commit.After(s.coldSince) {
			x.Starts = append(slices.Clone(x.Starts[max(0, len(x.Starts)-maxStarts+1):]), start)
			s.coldSince = time.Time{}
		}
	})
}
