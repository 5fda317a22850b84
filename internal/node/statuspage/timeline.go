package statuspage

import (
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/api"
)

// timeline places the restorable ranges and the backups between Begin and now.
type timeline struct {
	Begin  time.Time
	Ranges []mark
	Points []mark
}

// mark has its position and width in percent.
type mark struct {
	X, Width     string
	Class, Title string
}

func newTimeline(s api.Status, now time.Time) *timeline {
	a, o := s.Archive, s.Backups
	if a.RestorableFrom.IsZero() {
		return nil
	}
	if o == nil || len(o.Ranges) == 0 { // only the primary knows more
		o = &api.BackupOverview{Ranges: []api.RestorableSpan{{From: a.RestorableFrom, To: a.LastBackup}}, Backups: []api.ListedBackup{{ID: a.LastBackupID, Finished: a.LastBackup, Restorable: true}}}
	}
	t := &timeline{Begin: o.Ranges[0].From}
	percent := func(at time.Time) float64 {
		return min(max(100*at.Sub(t.Begin).Seconds()/max(now.Sub(t.Begin).Seconds(), 1), 0), 100)
	}
	for i, r := range o.Ranges {
		class := "range"
		if i == len(o.Ranges)-1 && a.Unrestorable != "" {
			class = "range doubt"
		} else if i == len(o.Ranges)-1 && a.CompleteUntil.After(r.To) && s.PrimaryAlarm("archive-gap") == "" { // the listing is older than the status
			r.To = a.CompleteUntil
		}
		t.Ranges = append(t.Ranges, mark{fmt.Sprintf("%.2f%%", percent(r.From)), fmt.Sprintf("%.2f%%", max(percent(r.To)-percent(r.From), 0.3)), class, when(r.From) + " to " + when(r.To)})
	}
	for _, b := range o.Backups {
		m := mark{X: fmt.Sprintf("%.2f%%", percent(b.Finished)), Class: "plain", Title: "Backup " + b.ID}
		if !b.Restorable {
			m.Class, m.Title = "bad", m.Title+", not usable"
		} else if b.Verified {
			m.Class, m.Title = "verified", m.Title+", verified"
		}
		t.Points = append(t.Points, m)
	}
	return t
}
