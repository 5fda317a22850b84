package backup

import (
	"cmp"
	"maps"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/archive/ship"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/sys/mutation"
)

// silence is how long a standby may go without the primary's status before it speaks for it.
const silence = 2 * tickInterval

type alarmTexts map[alarm.Kind]string

func (s *Service) raiseAlarms() {
	var texts alarmTexts
	c, t := s.current()
	if t != nil {
		texts = t.alarms()
	} else if c.URL != "" {
		texts = s.alarmsWithoutTerm()
	}
	texts.excuseColdStart(t)
	for _, kind := range []alarm.Kind{alarm.ArchiveFailing, alarm.ArchiveGap, alarm.ArchiveUnrestorable, alarm.ArchiveDiverged, alarm.CommitsLost, alarm.ArchiveCopyFailing, alarm.BackupFailed, alarm.BackupIncomplete, alarm.BackupVerifyFailed} {
		s.Alarms.Set(kind, texts[kind])
	}
}

// excuseColdStart applies the rule of NotListed. t is nil on a member that does not archive.
func (texts alarmTexts) excuseColdStart(t *term) {
	if texts[alarm.ArchiveUnrestorable] == api.BackupsNotListed && (t == nil || t.resumes) {
		delete(texts, alarm.ArchiveUnrestorable)
		if mutation.ColdStartReportsLoss.Active() && t != nil {
			texts[alarm.ArchiveDiverged] = api.BackupsNotListed
		}
		if t != nil && time.Since(t.began) > FirstUploadWait {
			texts[alarm.ArchiveFailing] = cmp.Or(texts[alarm.ArchiveFailing], api.BackupsNotListed)
		}
	}
}

// alarmsWithoutTerm keeps the last primary's alarms up while no member archives.
func (s *Service) alarmsWithoutTerm() alarmTexts {
	st := s.Status()
	s.mu.Lock()
	heard, active := s.heard, s.active
	s.mu.Unlock()
	switch {
	case s.abandoned.Load():
		return alarmTexts{alarm.ArchiveFailing: "WAL is no longer archived in " + st.URL + ": the primary's node.yaml has no archive.url, or another one"}
	case time.Since(heard) < silence:
		return nil
	}
	texts := alarmTexts{alarm.ArchiveUnrestorable: st.Unrestorable, alarm.ArchiveDiverged: divergedText(st.URL, st.Diverged), alarm.CommitsLost: st.LostCommits}
	const idle = "as far as this member can tell, no primary is archiving WAL, and "
	r := s.State().ClusterState
	primary, _ := r.Node(r.Primary.Node)
	switch {
	case st.Drained:
	case st.Failure != "":
		texts[alarm.ArchiveFailing] = idle + st.Unarchived()
	case !st.InUse || time.Since(active) <= maxLag:
	case len(r.Nodes) == 0:
		texts[alarm.ArchiveFailing] = "this agent has had no Raft majority since it started, so it cannot confirm that the archive is complete"
	case primary.Fenced && heard.IsZero() && primary.ID != s.Self:
		texts[alarm.ArchiveFailing] = "the primary was stopped before this agent started, so only the agent of " + string(primary.ID) + " can confirm that the archive is complete: start it"
	default: // the primary may have finished unheard
		texts[alarm.ArchiveFailing] = idle + "the archive may lack the last commits"
	}
	return texts
}

// alarms returns the term's alarms, and shares those that must outlast it. Until the term knows
// better, those of the previous one stay up.
func (t *term) alarms() alarmTexts {
	st, v, now := t.shipping(), t.lastVerdict(), time.Now()
	t.mu.Lock()
	texts := maps.Clone(t.problems)
	for kind, d := range t.deadlines {
		if why := d.overdue(now); why != "" && texts[kind] == "" {
			texts[kind] = jobNames[kind] + " " + why
		}
	}
	t.mu.Unlock()
	why, drained := failure(st, now), t.stopped && st.CaughtUp && st.Stored >= st.Durable
	t.share(func(x *api.SharedArchiveStatus) {
		if st.CaughtUp {
			x.CompleteUntil = now.Add(-st.Lag - ship.LagResolution).Truncate(time.Millisecond)
		} else {
			why = cmp.Or(why, x.Failure)
		}
		x.Failure, x.Drained, t.service.active = why, drained, now
		if !v.began.IsZero() || v.text() != "" {
			x.Unrestorable = v.text()
		} else if x.Backups == 0 {
			x.Unrestorable = cmp.Or(x.Unrestorable, api.BackupsNotListed)
		}
		if st.Admitted || st.Diverged != nil {
			x.Diverged = st.Diverged
		}
		if x.Diverged != nil {
			x.Unrestorable = "a restore would bring back another history"
		}
		texts[alarm.ArchiveUnrestorable], texts[alarm.CommitsLost] = x.Unrestorable, x.LostCommits
		texts[alarm.ArchiveDiverged] = divergedText(clusterURL(t.settings.URL, t.service.Cluster), x.Diverged)
		switch {
		case why == "":
		case drained:
			texts[alarm.ArchiveFailing] = "every commit was archived, but the archive fails now: " + why
		case t.stopped:
			texts[alarm.ArchiveFailing] = x.Unarchived() + ": " + why
		default:
			texts[alarm.ArchiveFailing] = "cannot archive WAL (it is held up to postgres.slot_cap): " + why
		}
	})
	if at := t.releasedAt.Load(); why != "" && at != nil && st.Archived <= *at {
		texts[alarm.ArchiveGap] = "unarchived WAL was released, for postgres.slot_cap, for a full disk or by `holdfast disk release-wal`; a new base backup starts when archiving resumes"
	}
	return texts
}
