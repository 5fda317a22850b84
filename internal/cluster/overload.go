package cluster

import (
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
)

// This file judges this node's own host: whether a late write probe means a hung server or an
// overloaded one, and whether a failover would help. Clients bring their load to the next primary.

// ProbeLate is sent about three times a second while the write probe has no outcome.
type ProbeLate struct {
	LoggingIn bool // Postgres has yet to answer the probe's login
	Accepting bool // the postmaster has run since the probe began, or waits for a CPU

	// These cover the time since the probe began or was last reported.
	WALAdvanced bool // flushed on a primary, flushed or replayed on a standby
	DiskWorks   bool // a file was flushed, or the device completed many writes

	// Unmetered means that the disk has no counters, so one long flush looks like a hung disk.
	Unmetered bool

	Load Load
}

// Load is a sample of the processes that compete for this host.
type Load struct {
	CPUs     int // that Postgres may use
	Runnable int // Postgres processes that run or wait for a CPU
	Blocked  int // Postgres processes that wait for the disk or for memory, and the agent if its flush is slow
	RunQueue int // runnable processes of any program, for each CPU of the machine

	// ListenQueuesFree means that no listen queue of this host has overflowed lately.
	ListenQueuesFree bool
}

// CPUBound reports whether Postgres's processes queue for the CPUs.
func (l Load) CPUBound() bool {
	return l.Runnable >= max(4, 2*l.CPUs) || l.Runnable > 0 && l.RunQueue >= 4
}

// severe is a queue that no ordinary work causes.
func (l Load) severe() bool { return l.CPUBound() && max(l.Runnable/max(l.CPUs, 1), l.RunQueue) >= 16 }

// overload is what a node remembers of its load. Times are 0 for never.
type overload struct {
	load                  Load
	at                    time.Duration // of load
	severeSince, severeAt time.Duration

	lateSince  time.Duration // since when the write probe has had no outcome
	lateLoad   Load          // at its last report
	progressAt time.Duration // when it was last excused
	slowDiskAt time.Duration // when the disk was last seen to delay a probe, and to work

	silentAt  time.Duration // when this agent last stalled for longer than Suspect
	hungAt    time.Duration // when a late probe last failed under load
	deposedAt time.Duration // when Postgres was last stopped as a primary after one of those
	vainAt    time.Duration // when such a stop was last seen not to have helped

	diskHangs bool // the probe has failed, and no flush completes
	shedding  bool // see shedStep
}

// minProbeWait is how long a late probe may show no progress with the shortest timeouts.
const minProbeWait = 500 * time.Millisecond

// vainRemembered is how long after its load has ended a failover counts as one that did not help.
const vainRemembered = 5 * time.Minute

func (m *machine) overloaded() bool { return m.recently(m.overload.at) && !m.is(SlowIsDead) }

// probeLate fails the probe only if the server makes no progress.
func (m *machine) probeLate(e ProbeLate) {
	t, o := m.cfg.Timing, &m.overload
	if o.lateSince == 0 {
		o.lateSince, o.progressAt = max(m.now, 1), m.now
	}
	if m.refuses == RefusesStarting {
		m.refuses, m.refusesAt = RefusesNone, m.now // a refusal would have come by now
	}
	o.lateLoad = e.Load
	waitsForWorkingDisk := m.waitsForDisk() && (e.WALAdvanced || e.DiskWorks)
	if waitsForWorkingDisk || e.WALAdvanced && !e.LoggingIn {
		m.noteSlowDisk()
	}
	longFlush := e.Unmetered && m.inLongFlush()
	if e.Load.CPUBound() || waitsForWorkingDisk || longFlush {
		m.noteOverload(e.Load)
	}
	late, vain := m.now-o.lateSince, m.overloaded() && m.failoverWasVain()
	starved := vain || m.overloaded() && late < t.overloadLimit()
	if e.WALAdvanced || e.DiskWorks && (e.LoggingIn || starved) {
		o.progressAt = m.now
	}
	allowed := max(t.Suspect, minProbeWait)
	switch {
	case longFlush:
		allowed = t.flushLimit()
	case vain:
		allowed = t.SlowLimit()
	case m.overloaded(), e.Unmetered:
		allowed = t.Stall
	}
	postmasterHangs := !e.Accepting && late > max(allowed, t.Stall-t.Grace)
	loginHangs := e.LoggingIn && (postmasterHangs || !starved && late > t.overloadLimit()/2)
	m.probed(m.now-o.progressAt <= allowed && !loginHangs)
	if !m.probeOK && m.overloaded() {
		o.hungAt = max(m.now, 1)
	}
	o.diskHangs = !m.probeOK && !e.DiskWorks
}

// waitsForDisk reports whether the probe is very late, and processes wait for the disk.
func (m *machine) waitsForDisk() bool {
	o := m.overload
	return o.lateSince != 0 && m.now-o.lateSince >= minProbeWait && o.lateLoad.Blocked > 0
}

// noteSlowDisk blames the disk for a late probe, unless the CPUs explain it.
func (m *machine) noteSlowDisk() {
	if !m.overload.lateLoad.CPUBound() {
		m.overload.slowDiskAt = max(m.now, 1)
	}
}

// inLongFlush reports whether a disk that shows nothing is probably saturated. Such a disk delays
// probes before it stalls them, while one that hangs was prompt until then.
func (m *machine) inLongFlush() bool {
	o, limit := m.overload, m.cfg.Timing.flushLimit()
	wasSlow := o.slowDiskAt != 0 && o.lateSince-o.slowDiskAt < limit
	return wasSlow && m.waitsForDisk() && m.now-o.progressAt <= limit
}

// probeEnded takes the outcome of the write probe.
func (m *machine) probeEnded(e Probed) {
	switch {
	case e.Load.severe():
		m.noteOverload(e.Load)
	case e.OK && m.probeOK && m.waitsForDisk(): // otherwise it hung
		m.noteOverload(m.overload.lateLoad)
	}
	if o := m.overload; e.OK && m.probeOK && o.lateSince != 0 && o.lateLoad.Blocked > 0 {
		m.noteSlowDisk()
	}
	m.overload.lateSince, m.overload.diskHangs = 0, false
	m.probed(e.OK)
}

// probed takes the verdict on the write probe.
func (m *machine) probed(ok bool) {
	m.probeOK = ok
	m.alarm(alarm.Disk, !ok || m.pg.Exists && !m.pg.Headroom, "a test write timed out, or the disk is full")
	if to := m.answering(); !ok && m.leader && to != "" {
		m.emit(TransferLeadership{To: to}) // whoever leads needs a disk that answers
	}
}

func (m *machine) noteOverload(l Load) {
	o := &m.overload
	o.load, o.at = l, max(m.now, 1)
	if l.severe() {
		if !m.recently(o.severeAt) {
			o.severeSince = o.at
		}
		o.severeAt = o.at
	}
}

// noteDeposed notes the stop of a primary that was too slow, as opposed to one that crashed or was cut off.
func (m *machine) noteDeposed() {
	if o := &m.overload; m.recently(o.silentAt) || m.recently(o.hungAt) {
		o.deposedAt = max(m.now, 1)
	}
}

// trackVainFailover notes that this node was overloaded when it was deposed, and keeps that in
// mind for as long as its successors are overloaded too.
func (m *machine) trackVainFailover() {
	o, primary := &m.overload, m.peer(m.cluster.Primary.Node)
	loadFollowed := primary == nil && m.overloaded() || primary != nil && primary.hb.Overloaded && m.alive(primary.id)
	if m.recently(o.deposedAt) && m.overloaded() || m.deposedInVain() && loadFollowed {
		o.vainAt = max(m.now, 1)
	}
}

func (m *machine) deposedInVain() bool {
	return m.overload.vainAt != 0 && m.now-m.overload.vainAt < vainRemembered
}

// failoverWasVain reports whether a member was lately replaced although it was only overloaded.
func (m *machine) failoverWasVain() bool {
	vain := m.deposedInVain()
	for _, p := range m.peers {
		vain = vain || p.hb.DeposedInVain && m.now-p.heardAt < m.cfg.Timing.overloadLimit()
	}
	return vain && !m.is(RepeatsVainFailover)
}

// Overload describes a host that is too busy to answer promptly.
type Overload struct {
	Load Load // the latest sample

	Deposed bool // it has just been stopped as the primary
	Kept    bool // it is far too slow, but stays the primary because the last failover did not help
	Lasting bool // far more processes than CPUs have been runnable for a while
}

// deposedShown is how long a former primary tells why it was replaced.
const deposedShown = time.Minute

// Overload returns false for a host that keeps up.
func (s State) Overload() (Overload, bool) {
	m := &machine{State: s}
	o, isPrimary := m.overload, m.cluster.Primary.Node == m.cfg.Self
	x := Overload{
		Load:    o.load,
		Deposed: !isPrimary && m.deposedInVain() && m.now-o.deposedAt < deposedShown,
		Kept:    isPrimary && m.overloaded() && m.failoverWasVain() && (m.recently(o.severeAt) || m.recently(m.stalledAt)),
		Lasting: m.recently(o.severeAt) && o.severeAt-o.severeSince >= m.cfg.Timing.overloadLimit()/2,
	}
	return x, x.Deposed || m.overloaded()
}
