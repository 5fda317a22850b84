package backup

import (
	"cmp"
	"slices"

	"github.com/holdfast-db/holdfast/internal/node/api"
)

func movedSince(j api.BackupJob, before api.BackupJob) bool {
	return j.Phase != before.Phase || j.Done != before.Done || j.ProgramsMB != before.ProgramsMB
}

// runningJob returns the member's job of this kind, or nil.
func runningJob(st api.ArchiveStatus, op api.BackupOp) *api.BackupJob {
	for _, j := range []*api.BackupJob{st.Job, st.Verifying} {
		if j != nil && j.Op == op {
			return j
		}
	}
	return nil
}

// Status returns the current state without any I/O.
func (s *Service) Status() api.ArchiveStatus {
	s.mu.Lock()
	c, t := s.settings, s.term
	st := api.ArchiveStatus{
		URL: clusterURL(c.URL, s.Cluster), Location: cmp.Or(c.Location, c.Region), SharedArchiveStatus: s.shared, Job: cmp.Or(s.job, s.verifying), Verifying: s.verifying,
		CopyURL: clusterURL(c.CopyTo.URL, s.Cluster), CopyLocation: cmp.Or(c.CopyTo.Location, c.CopyTo.Region),
		InUse: slices.Contains(s.inUse, c.URL), CopyInUse: slices.Contains(s.inUse, c.CopyTo.URL),
	}
	s.mu.Unlock()
	if c.URL != "" {
		st.Recipients = c.recipients
		st.Keep, st.KeepForSeconds = c.policy.Keep, int64(c.policy.KeepFor.Seconds())
	}
	st.Command = s.Postgres.HasArchiveCommand()
	if t != nil && t.settings.URL == c.URL {
		t.describe(&st)
	}
	return st
}
