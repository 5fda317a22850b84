package api

import (
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/sys/timemath"
)

// Failover is one change of primary as one node saw it; a moment that it did not
// see is zero. The nodes' records of an epoch together give all phases.
type Failover struct {
	Epoch    cluster.Epoch  `json:"epoch"`
	From     cluster.NodeID `json:"from"`
	To       cluster.NodeID `json:"to"`
	Silent   time.Time      `json:"silent,omitzero"`   // the former primary was last heard, and was well
	Began    time.Time      `json:"began,omitzero"`    // the epoch was raised
	Named    time.Time      `json:"named,omitzero"`    // the new one was named
	Promoted time.Time      `json:"promoted,omitzero"` // its Postgres takes writes; seen by itself
	Opened   time.Time      `json:"opened,omitzero"`   // k standbys confirmed, clients are let in; seen by itself
	Planned  bool           `json:"planned,omitempty"` // it was a switchover
}

// Phases are a failover's, in milliseconds since the former primary was last
// heard; what was not seen is absent.
type Phases struct {
	Epoch    uint64    `json:"epoch"`
	From     string    `json:"from"`
	To       string    `json:"to"`
	At       time.Time `json:"at"` // when the epoch was raised
	Detected *float64  `json:"detected_ms,omitempty"`
	Named    *float64  `json:"named_ms,omitempty"`
	Promoted *float64  `json:"promoted_ms,omitempty"`
	Opened   *float64  `json:"opened_ms,omitempty"`
	Planned  bool      `json:"planned,omitempty"` // it was a switchover
	Forced   bool      `json:"forced,omitempty"`  // a person accepted the loss of commits
}

// MergeFailovers puts the nodes' records together, newest first.
func MergeFailovers(answers []*Local) []Phases {
	merged := map[cluster.Epoch]Failover{}
	for _, l := range answers {
		if l == nil {
			continue
		}
		for _, f := range l.Failovers {
			m := merged[f.Epoch]
			m.Epoch, m.Planned = f.Epoch, m.Planned || f.Planned
			if f.From != "" {
				m.From = f.From
			}
			if f.To != "" {
				m.To = f.To
			}
			m.Silent = timemath.Later(m.Silent, f.Silent)
			m.Began, m.Named = earlier(m.Began, f.Began), earlier(m.Named, f.Named)
			if f.To == l.Node {
				m.Promoted, m.Opened = f.Promoted, f.Opened
			}
			merged[f.Epoch] = m
		}
	}
	out := []Phases{}
	for _, f := range merged {
		if f.Began.IsZero() {
			continue // nobody who answers was there
		}
		since := f.Silent
		if since.IsZero() || since.After(f.Began) {
			since = f.Began
		}
		ms := func(t time.Time) *float64 {
			if t.IsZero() || t.Before(since) {
				return nil
			}
			v := timemath.Millis(t.Sub(since))
			return &v
		}
		out = append(out, Phases{Epoch: uint64(f.Epoch), From: string(f.From), To: string(f.To), At: f.Began, Planned: f.Planned,
			Detected: ms(f.Began), Named: ms(f.Named), Promoted: ms(f.Promoted), Opened: ms(f.Opened)})
	}
	slices.SortFunc(out, func(x, y Phases) int { return int(y.Epoch) - int(x.Epoch) })
	return out[:min(len(out), 10)]
}

func earlier(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}
