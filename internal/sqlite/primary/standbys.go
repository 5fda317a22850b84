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
)

// readinessGrace is how long a primary waits for a standby before it raises the alarm.
const readinessGrace = 10 * time.Second

// hostWatch is what a primary knows about the other hosts. It is safe for concurrent use.
type hostWatch struct {
	mu       sync.Mutex
	reports  map[string]replica.Report
	changed  map[string]time.Time // when each report was last seen to change
	lastGood time.Time
	known    bool // the reports have been listed and read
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
		w.changed[node] = now
	}
}

// fitsSteadiness reports whether the last reports agree with a link that shows a fit standby. Otherwise they may be from before it recovered.
func (w *hostWatch) fitsSteadiness(epoch uint64) bool {
	return !slices.ContainsFunc(w.sightings(time.Now()), func(s replica.Sighting) bool {
		return s.Automatic && (s.Blocker != "" || s.Role != replica.RoleStandby || s.Epoch != epoch)
	})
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
func (m *monitor) watchHosts(ctx context.Context) {
	p := m.primary
	readsReports := p.host.Automatic || p.host.Notify.Enabled()
	var nodes []string
	for listed, pause := (time.Time{}), time.Duration(0); m.hostsNow.Await(ctx, pause); pause = m.timing.Report {
		mayList := readsReports && !m.isSteady() || time.Since(listed) >= host.SteadyList
		if !mayList && len(nodes) == 1 && p.hosts.fitsSteadiness(m.epoch.Number) { // the link shows that one
			m.readiness()
			continue
		}
		request, end := p.requests.Begin(ctx)
		rounds := time.Since(listed) / m.timing.Report
		if isDue := rounds >= 5 || rounds >= 2 && !m.readiness().Ready; mayList && isDue {
			if others, err := m.listOthers(request); err == nil {
				nodes, listed = others, time.Now()
			}
		}
		if named := p.describeLink().Standby.Node; named != "" && !slices.Contains(nodes, named) {
			nodes = append(nodes, named)
		}
		if readsReports && !listed.IsZero() {
			if reports, err := p.host.Replica.Reports(request, nodes); err == nil {
				p.hosts.record(reports, time.Now())
			}
		}
		end()
		m.readiness()
	}
}

// listOthers returns the other nodes that have a report, and notes whether there are any.
func (m *monitor) listOthers(ctx context.Context) ([]string, error) {
	p, began := m.primary, time.Now()
	hadSession := p.sender.HasSession()
	nodes, err := p.host.Replica.Nodes(ctx)
	if err != nil {
		return nil, err
	}
	nodes = slices.DeleteFunc(nodes, func(node string) bool { return node == m.epoch.Node })
	p.solitude.listed(len(nodes) == 0 && !hadSession && p.host.MayBeLone(), began)
	return nodes, nil
}

// readiness judges the other hosts as `status` does, but raises the alarm only after a grace.
func (m *monitor) readiness() replica.Readiness {
	r, _ := m.assessHosts()
	return r
}

func (m *monitor) assessHosts() (replica.Readiness, health.StandbyView) {
	k, w, now := m.primary.keeper, &m.primary.hosts, time.Now()
	beat := k.Published(m.primary.describeLink())
	m.update(func() { beat.State, beat.Automatic = m.state, m.primary.host.Automatic })
	w.mu.Lock()
	view := health.StandbyView{Known: w.known, Reasons: map[string]string{}}
	w.mu.Unlock()
	view.Sightings = w.sightings(now)
	r := replica.Assess(m.epoch, beat, view.Sightings)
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
func (m *monitor) fullHealth() health.Health {
	h := m.health()
	r, view := m.assessHosts()
	h.Synchronous = m.primary.sender.HasCurrentStandby()
	h.Standbys = view
	if !m.primary.host.Automatic {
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
