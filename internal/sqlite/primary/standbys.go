package primary

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/sqlite/health"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
)

// readinessGrace is how long a primary waits for a standby before it raises the alarm.
const readinessGrace = 10 * time.Second

// hostWatch is what a primary knows about the other hosts. It is safe for concurrent use.
type hostWatch struct {
	mu              sync.Mutex
	reports         map[string]replica.Report
	changed         map[string]time.Time // when each report was last seen to change
	lastGood        time.Time
	known           bool      // the reports have been listed and read
	read            time.Time // when they last were
	expected        bool      // the primary that this one has replaced may return, and has written no report yet
	lastStandbySeen time.Time // also set when the bucket could not be read, since a standby may have run then
}

func (w *hostWatch) record(reports []replica.Report, now time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	next, changed := map[string]replica.Report{}, map[string]time.Time{}
	for _, r := range reports {
		if old, known := w.reports[r.Node]; known && old.ID != r.ID {
			changed[r.Node] = now
		} else {
			changed[r.Node] = w.changed[r.Node]
		}
		next[r.Node] = r
	}
	w.reports, w.changed, w.known = next, changed, true
}

// vouch counts an answer on the link as a new report of a node, which writes few while the primary is steady.
func (w *hostWatch) vouch(node string, now time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if _, known := w.reports[node]; known {
		w.changed[node], w.read, w.lastStandbySeen = now, now, now
	}
}

// fitsSteadiness reports whether the last reports agree with a link that shows a fit standby. Otherwise they may be from before it recovered.
func (w *hostWatch) fitsSteadiness(epoch uint64) bool {
	return !slices.ContainsFunc(w.sightings(time.Now()), func(s replica.Sighting) bool {
		return s.Automatic && (s.Blocker != "" || s.Role != replica.RoleStandby || s.Epoch != epoch)
	})
}

// standbyPresence reports whether a standby runs, and otherwise whether none is to be expected. It follows each record.
// hosts is the number of reports, and period the time between two calls.
func (w *hostWatch) standbyPresence(hosts int, period time.Duration, now time.Time) (standby, alone bool) {
	standby = slices.ContainsFunc(w.sightings(now), func(s replica.Sighting) bool {
		running := s.Role == replica.RoleStandby || s.Role == replica.RoleStarting
		return running && (s.Fresh || now.Sub(s.Time).Abs() < s.Timeout())
	})
	w.mu.Lock()
	defer w.mu.Unlock()
	if standby || now.Sub(w.read) > 5*period { // the standbys were cut off from the bucket too
		w.lastStandbySeen = now
	}
	w.read, w.expected = now, w.expected && hosts == 0
	return standby, hosts == 0 && !w.expected || now.Sub(w.lastStandbySeen) > aloneAfter
}

func (w *hostWatch) sightings(now time.Time) (all []replica.Sighting) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, node := range slices.Sorted(maps.Keys(w.reports)) {
		r := w.reports[node]
		all = append(all, replica.Sighting{Report: r, Fresh: now.Sub(w.changed[node]) < r.Timeout()})
	}
	return all
}

// watchHosts reads the other hosts' reports. Listings cost more than reads, so it looks for new hosts less often.
func (m *Monitor) watchHosts(ctx context.Context) {
	var nodes []string
	for listed, pause := (time.Time{}), time.Duration(0); m.hostsNow.Await(ctx, pause); pause = m.timing.Report {
		mayList := !m.isSteady() || time.Since(listed) >= host.SteadyList
		if !mayList && len(nodes) == 1 && m.p.hosts.fitsSteadiness(m.Epoch.Number) { // the link shows that one
			m.readiness()
			continue
		}
		request, cancel := m.connected(ctx)
		if rounds := time.Since(listed) / m.timing.Report; mayList && (rounds >= 5 || rounds >= 2 && !m.readiness().Ready) {
			if all, err := m.p.Replica.Nodes(request); err == nil {
				nodes, listed = slices.DeleteFunc(all, func(node string) bool { return node == m.Epoch.Node }), time.Now()
			}
		}
		if linked := m.p.describeLink().Standby.Node; linked != "" && !slices.Contains(nodes, linked) {
			nodes = append(nodes, linked)
		}
		if reports, err := m.p.Replica.Reports(request, nodes); err == nil && !listed.IsZero() {
			m.p.hosts.record(reports, time.Now())
			standby, alone := m.p.hosts.standbyPresence(len(reports), m.timing.Report, time.Now())
			if long := m.p.keeper.Alone(); standby && long || alone && !long && m.p.mayBeAlone() {
				routine.Offer(m.hasStandby, standby)
			}
		}
		cancel()
		m.readiness()
	}
}

// readiness judges the other hosts as `status` does, but raises the alarm only after a grace.
func (m *Monitor) readiness() replica.Readiness {
	r, _ := m.assessHosts()
	return r
}

func (m *Monitor) assessHosts() (replica.Readiness, health.StandbyView) {
	k, w, now := m.p.keeper, &m.p.hosts, time.Now()
	beat := k.Published(m.p.describeLink())
	m.update(func() { beat.State, beat.Automatic = m.state, m.p.Automatic })
	w.mu.Lock()
	view := health.StandbyView{Known: w.known, Reasons: map[string]string{}}
	w.mu.Unlock()
	view.Sightings = w.sightings(now)
	r := replica.Assess(m.Epoch, beat, view.Sightings)
	view.Reason, view.Alarming = r.Reason, r.Alarm
	for _, h := range r.Hosts {
		if !h.Spare {
			view.Reasons[h.Node] = h.Reason
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if !r.Alarm || w.lastGood.IsZero() {
		w.lastGood = now
	}
	r.Alarm = r.Alarm && now.Sub(w.lastGood) > max(readinessGrace, 5*m.timing.Report)
	return r, view
}

// fullHealth adds to the primary's health what does not go into its heartbeats.
func (m *Monitor) fullHealth() health.Health {
	h := m.health()
	r, view := m.assessHosts()
	h.Synchronous = m.p.sender.HasCurrentStandby()
	h.Standbys = view
	if !m.p.Automatic {
		h.FailoverReason = "only `holdfast sqlite run` watches the standbys: see `holdfast sqlite status`"
		return h
	}
	h.FailoverReady, h.FailoverReason = r.Ready, r.Reason
	if r.Alarm {
		h.Raise(alarm.SQLiteFailoverNotReady, errors.New(r.Reason))
	}
	if h.Looping {
		h.FailoverReady, h.FailoverReason = false, replica.LoopReason
	}
	return h
}
