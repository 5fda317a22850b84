package sqlite

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	reportPoll = 250 * time.Millisecond
	// readinessGrace is how long a primary waits for a standby before it raises the alarm.
	readinessGrace = 10 * time.Second
)

// identity is the part of this host's report that never changes.
func (n *node) identity() replica.Report {
	return replica.Report{Host: n.dir.owner.Host, Node: n.dir.owner.Node, Automatic: n.automatic, Address: n.PeerAddress, Period: n.timing().report.Seconds()}
}

// sendReports tells the bucket about this host: regularly while it is not the primary, and after each change.
func (n *node) sendReports(ctx context.Context) {
	var last replica.Report
	var sent time.Time
	send := func(ctx context.Context, r replica.Report, limit time.Duration) {
		ctx, cancel := context.WithTimeout(ctx, limit)
		defer cancel()
		if began := time.Now(); n.replica.WriteReport(ctx, r) == nil {
			last, sent = r, began
			n.reported.Store(r.Role == roleStandby)
		}
	}
	for wait.Sleep(ctx, reportPoll) && n.replica.AwaitReport(ctx, n.dir.owner.Node) == nil {
		h, r := n.currentHealth(), n.identity()
		r.Role, r.Position, r.Lag = h.Role, replica.Position{Epoch: h.Epoch, TXID: h.TXID}, h.Lag
		if h.Role != rolePrimary {
			r.Blocker = h.FailoverReason
		}
		changed := r.Role != last.Role || r.Epoch != last.Epoch || (r.Blocker == "") != (last.Blocker == "")
		if due := h.Role != rolePrimary && time.Since(sent) > n.timing().report-reportPoll/2; n.joined.Load() && (changed || due) {
			send(ctx, r, n.timing().report+time.Second)
		}
	}
	if last.Role != "" {
		last.Role = replica.RoleStopped
		send(context.WithoutCancel(ctx), last, time.Second)
	}
}

// hostWatch is what a primary knows about the other hosts. It is safe for concurrent use.
type hostWatch struct {
	mu       sync.Mutex
	reports  map[string]replica.Report
	changed  map[string]time.Time // when each report was last seen to change
	lastGood time.Time
	known    bool // the reports have been listed and read
}

// standbyView is what a primary's notifications need to know about the other hosts.
type standbyView struct {
	known     bool
	sightings []replica.Sighting
	reasons   map[string]string // why each node would not take over by itself
	reason    string            // why none would
	alarming  bool              // that is an alarm, or will be after the grace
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

func (w *hostWatch) sightings(now time.Time) (all []replica.Sighting) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, node := range slices.Sorted(maps.Keys(w.reports)) {
		r := w.reports[node]
		all = append(all, replica.Sighting{Report: r, Fresh: now.Sub(w.changed[node]) < r.Timeout()})
	}
	return all
}

// standbys says whether another host may take over. It asks the bucket, because a deploy has just restarted the standbys.
func (n *node) standbys() plan.Standbys {
	ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
	defer cancel()
	nodes, err := n.replica.Nodes(ctx)
	if err != nil {
		return plan.MayTakeOver
	}
	nodes = slices.DeleteFunc(nodes, func(node string) bool { return node == n.dir.owner.Node })
	if len(nodes) == 0 {
		return plan.NoStandby
	}
	reports, _ := n.replica.Reports(ctx, nodes) // it leaves out those that it cannot read
	stopped := slices.DeleteFunc(reports, func(r replica.Report) bool { return r.Role != replica.RoleStopped })
	if len(stopped) == len(nodes) {
		return plan.AllStopped
	}
	return plan.MayTakeOver
}

// watchHosts reads the other hosts' reports. Listings cost more than reads, so it looks for new hosts less often.
func (m *monitor) watchHosts(ctx context.Context) {
	var nodes []string
	for listed, pause := (time.Time{}), time.Duration(0); m.hostsNow.await(ctx, pause); pause = m.timing.report {
		request, cancel := m.connected(ctx)
		if rounds := time.Since(listed) / m.timing.report; rounds >= 5 || rounds >= 2 && !m.readiness().Ready {
			if all, err := m.p.replica.Nodes(request); err == nil {
				nodes, listed = slices.DeleteFunc(all, func(node string) bool { return node == m.epoch.Node }), time.Now()
			}
		}
		if reports, err := m.p.replica.Reports(request, nodes); err == nil && !listed.IsZero() {
			m.p.hosts.record(reports, time.Now())
		}
		cancel()
		m.readiness()
	}
}

// readiness judges the other hosts as `status` does, but raises the alarm only after a grace.
func (m *monitor) readiness() replica.Readiness {
	r, _ := m.assessHosts()
	return r
}

func (m *monitor) assessHosts() (replica.Readiness, standbyView) {
	k, w, now := m.p.keeper, &m.p.hosts, time.Now()
	beat := replica.Heartbeat{FenceAfter: k.Lease.Seconds(), Automatic: m.p.automatic}
	if m.update(func() { beat.State = m.state }); k.Member != "" {
		beat.Promises = &replica.Promises{Lease: k.Lease.Seconds(), Roster: k.Roster()}
	}
	w.mu.Lock()
	view := standbyView{known: w.known, reasons: map[string]string{}}
	w.mu.Unlock()
	view.sightings = w.sightings(now)
	r := replica.Assess(m.epoch, beat, view.sightings)
	view.reason, view.alarming = r.Reason, r.Alarm
	for _, h := range r.Hosts {
		view.reasons[h.Node] = h.Reason
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if !r.Alarm || w.lastGood.IsZero() {
		w.lastGood = now
	}
	r.Alarm = r.Alarm && now.Sub(w.lastGood) > max(readinessGrace, 5*m.timing.report)
	return r, view
}

// fullHealth adds to the primary's health what does not go into its heartbeats.
func (m *monitor) fullHealth() Health {
	h := m.health()
	r, view := m.assessHosts()
	if h.standbys = view; !m.p.automatic {
		h.FailoverReason = "only `holdfast sqlite run` watches the standbys: see `holdfast sqlite status`"
		return h
	}
	if h.FailoverReady, h.FailoverReason = r.Ready, r.Reason; r.Alarm {
		h.raise(replica.AlarmFailover, errors.New(r.Reason))
	}
	if h.looping {
		h.FailoverReady, h.FailoverReason = false, replica.LoopReason
	}
	return h
}

// assess records whether this standby could take over now.
func (s *standby) assess(ctx context.Context) {
	if !s.automatic {
		return
	}
	err := s.copy.checkFile(ctx, false)
	if err == nil && (!s.copy.usable() || s.restores > 0) {
		err = errors.New("its file is not restored yet")
	}
	if err == nil {
		err = s.disk.writable()
		if err == nil {
			err = s.copy.checkReaders()
		}
		if err == nil {
			err = s.canLead(ctx)
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unfit, s.assessed = err, time.Now()
	s.fit.Store(s.blocker() == nil)
}

// waitingFor names what must happen before `status` and the primary count on the standby. The caller holds s.mu.
func (s *standby) waitingFor() string {
	switch {
	case s.automatic && !s.reported.Load():
		return "its first report to reach the bucket"
	case s.upstream.view().uncounted:
		return "the primary to count its promise: if this lasts, check --peer-address, the token and the firewall"
	}
	return ""
}

// uncounted reports whether a running primary asks for promises, but does not rely on those of member.
func uncounted(beat replica.Heartbeat, member string) bool {
	return member != "" && beat.Alive() && beat.Promises != nil && !slices.Contains(beat.Promises.Roster, member)
}

// blocker says why the standby could not take over, or is nil. The caller holds s.mu.
func (s *standby) blocker() error {
	switch {
	case !s.automatic:
		return errors.New("it runs `follow`, and takes over only after `promote`")
	case s.failure != nil:
		return s.failure
	case !s.ready:
		return errors.New("it is restoring its file")
	case time.Since(s.current) > s.MaxLag || time.Since(s.assessed) > LagMargin:
		return errors.New("it is not caught up")
	}
	return s.unfit
}
