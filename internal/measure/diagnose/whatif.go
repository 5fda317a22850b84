package diagnose

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"strings"
)

// Disk is storage that a prediction assumes.
type Disk struct {
	Name    string
	FlushMs float64 // of WAL; 0 leaves flushes as they are
	ReadMs  float64 // of a page; 0 leaves reads as they are
}

// LocalNVMe is what predictions assume when nothing else is asked for: the
// flush of a local NVMe disk (published: 0.34 to 0.38 ms on a cloud server),
// and a page read as such disks are specified.
func LocalNVMe() Disk { return Disk{Name: "a local NVMe disk", FlushMs: 0.34, ReadMs: 0.1} }

// Predict says what a transaction of a diagnosis would take on another disk, as a range
// from a best case to a worst case. DESIGN.md lists what each assumes.
// ok is false where too little is known, or the present disk may be as fast.
func Predict(d Diagnosis, disk Disk) (p Prediction, ok bool) {
	if deref(d.Ms) <= 0 || len(d.Breakdown) == 0 {
		return p, false
	}
	m := newModel(d, disk)
	if !m.flush.gains(wakeups*m.wakeupMs) && !m.read.gains(wakeups*m.wakeupMs) {
		return p, false
	}
	p = Prediction{Disk: disk.Name, FromMs: *d.Ms, FromFlushMs: d.Storage.FlushMs, FromReadMs: d.Storage.ReadMs}
	if m.flush.gains(0) {
		p.FlushMs = new(disk.FlushMs)
	}
	if m.read.gains(0) {
		p.ReadMs = new(disk.ReadMs)
	}
	low := m.best()
	high, saturated := m.worst()
	p.HighMs = round(min(high, p.FromMs), 4)
	p.LowMs = min(round(low, 4), p.HighMs)
	if p.LowMs <= 0 {
		return Prediction{}, false
	}
	p.Ms = round(math.Sqrt(p.LowMs*p.HighMs), 4)
	p.Times = round(p.FromMs/p.Ms, 3)
	if saturated {
		p.BoundBy = "cpu"
	}
	if d.Storage.Limit == "rate" && d.Rates.ReadsPerS != nil {
		p.MoreIOPS = new(math.Ceil(*d.Rates.ReadsPerS * (p.Times - 1)))
	}
	p.Sentence, p.Basis = p.sentence(d.Host != nil), p.basis(d.Host != nil)
	return p, true
}

func (p Prediction) sentence(onHost bool) string {
	var with []string
	if p.FlushMs != nil {
		with = append(with, "flush "+figure(*p.FlushMs)+" ms")
	}
	if p.ReadMs != nil {
		with = append(with, "read "+figure(*p.ReadMs)+" ms")
	}
	text := fmt.Sprintf("On %s (%s), a transaction would take %s ms instead of %s: %s times as fast",
		p.Disk, strings.Join(with, ", "), between(figure(p.LowMs), figure(p.HighMs)), figure(p.FromMs),
		between(fmt.Sprintf("%.1f", p.FromMs/p.HighMs), fmt.Sprintf("%.1f", p.FromMs/p.LowMs)))
	switch {
	case !onHost:
		text += ", if the CPUs keep up"
	case p.BoundBy == "cpu":
		text += ". CPU may be the next limit"
	}
	if deref(p.MoreIOPS) > 0 {
		text += fmt.Sprintf(". This needs about %s more read IOPS", count(*p.MoreIOPS))
	}
	return text + "."
}

func between(low, high string) string {
	if low == high {
		return "about " + low
	}
	return low + " to " + high
}

func (p Prediction) basis(onHost bool) string {
	var worst []string
	if p.FlushMs != nil {
		worst = append(worst, "concurrent commits wait for two flushes")
	}
	if p.ReadMs != nil {
		worst = append(worst, "every page read misses the page cache")
	}
	if onHost {
		worst = append(worst, "waits for a CPU grow with the throughput")
	}
	text := "The low end assumes that nearly all I/O wait is the disk's. At the high end, " + strings.Join(worst, ", ") +
		" and data writes are no faster. Both ends assume that the same number of sessions stays busy."
	if !onHost {
		text += " Neither includes further waits for a CPU: run diagnose on the database host for that."
	}
	return text
}

// call is one kind of I/O call: its mean time inside Postgres now, and the other disk's latency, in ms.
// Either is 0 if unknown.
type call struct{ now, disk float64 }

// gains says whether the call would be faster with overhead ms on top of the disk's latency.
func (c call) gains(overhead float64) bool { return c.disk > 0 && c.now > c.disk+overhead }

// ratio is the call's new time over its present one, at most 1.
func (c call) ratio(overhead float64) float64 {
	if !c.gains(overhead) {
		return 1
	}
	return (c.disk + overhead) / c.now
}

// parts are the ms of a transaction by the name of a Part.
type parts map[string]float64

func (p parts) sum(names ...string) (ms float64) {
	for _, name := range names {
		ms += p[name]
	}
	return ms
}

// held is the time for which a transaction can hold a lock.
func (p parts) held() float64 {
	return p.sum(PageReads, CommitFlush, OtherWAL, DataWrites, CPU, Replication, Client, Unexplained)
}

// delay is the time in every part but CPU.
func (p parts) delay() float64 { return p.sum(PartNames()...) - p[CPU] }

// model is a closed system: a fixed number of sessions alternate between the CPUs and waits.
type model struct {
	now, low, high parts // the sampled means, and the ends of their 95 % intervals
	flush, read    call
	uncached       float64 // the least share of page reads that reach the disk
	wakeupMs       float64
	sessions       int     // in a transaction, by Little's law
	cores          float64 // 0 if unknown
	hostCPUMs      float64 // a transaction, including CPU time that wait events hide
}

func newModel(d Diagnosis, disk Disk) model {
	m := model{
		now: parts{}, low: parts{}, high: parts{},
		flush:    call{deref(d.Storage.FlushMs), disk.FlushMs},
		sessions: int(math.Round(deref(d.Rates.TPS) * *d.Ms / 1000)),
	}
	for _, p := range d.Breakdown {
		m.now[p.Name], m.low[p.Name], m.high[p.Name] = deref(p.Ms), deref(cmp.Or(p.Lo, p.Ms)), deref(cmp.Or(p.Hi, p.Ms))
	}
	// Sampling error shrinks with the waits for the disk. In the parts that stay, it can rival the result.
	for _, name := range []string{PageReads, CommitFlush} {
		m.low[name], m.high[name] = m.now[name], m.now[name]
	}
	if m.now[PageReads] > 0 {
		m.read = call{deref(d.Storage.ReadMs), disk.ReadMs}
		// Without device counters, the mean may be cache hits and a few reads of queueMs.
		m.uncached = deref(cmp.Or(d.Storage.UncachedShare, new(min(m.read.now/queueMs, 1))))
	}
	h := d.Host
	if h == nil {
		return m
	}
	m.wakeupMs, m.cores, m.hostCPUMs = deref(h.WakeupMs), float64(h.Cores), deref(h.ServerCPUMs)
	if limit := deref(h.CPULimit); limit > 0 && limit < m.cores {
		m.cores = limit // only the server's own time counts against it
	} else if transactions := deref(d.Rates.TPS) * d.Seconds; transactions > 0 {
		steal := deref(h.StealPercent) / 100 * m.cores * d.Seconds
		m.hostCPUMs += 1000 * (deref(h.OtherKernel) + steal) / transactions
	}
	return m
}

// best is the latency if an I/O call costs the disk's latency and one wake-up, and every write gains as a flush does.
func (m model) best() float64 {
	p := maps.Clone(m.low)
	if m.read.gains(0) {
		p[PageReads] *= m.uncached * m.read.ratio(m.wakeupMs)
	}
	if m.flush.gains(0) {
		ratio := m.flush.ratio(m.wakeupMs)
		p[OtherWAL] *= ratio
		p[DataWrites] *= ratio
		// A commit waits for its own flush, and for the rest of the one that began when its previous commit ended.
		each, waits := m.flush.now*ratio, p[CommitFlush]/m.flush.now
		away := p.sum(PageReads, OtherWAL, DataWrites, CPU, Replication, Client, Unexplained)
		p[CommitFlush] = each * min(waits, max(waits, 2)*max(1-away/each/2, 0.5))
	}
	ms, _ := m.latency(m.low, p, 0)
	return ms
}

// worst is the latency if an I/O call keeps all its wake-ups, no read is cached, other writes
// gain nothing, and the kernel's CPU time grows with the throughput.
func (m model) worst() (ms float64, saturated bool) {
	p := maps.Clone(m.high)
	p[PageReads] *= m.read.ratio(wakeups * m.wakeupMs)
	if m.flush.gains(0) {
		waits := p[CommitFlush] / m.flush.now
		if m.sessions > 1 { // more commits find a flush under way
			waits = min(2*waits, max(waits, 2))
		}
		p[CommitFlush] = waits * m.flush.now * m.flush.ratio(wakeups*m.wakeupMs)
	}
	return m.latency(m.high, p, m.hostCPUMs)
}

// latency completes a transaction whose I/O parts change from those in before to those in after.
// Lock waits shrink with the time for which locks are held, and the sessions queue for the CPUs.
func (m model) latency(before, after parts, cpuMs float64) (ms float64, saturated bool) {
	own := m.demand(before[CPU])
	after[CPU], _ = m.onCPU(own, cpuMs, after.delay()-after.sum(RowLocks, OtherLocks))
	if held := before.held(); held > 0 {
		ratio := min(after.held()/held, 1)
		after[RowLocks] *= ratio
		after[OtherLocks] *= ratio
	}
	cpu, saturated := m.onCPU(own, cpuMs, after.delay())
	return cpu + after.delay(), saturated
}

func (m model) queues() bool { return m.sessions > 1 && m.cores > 0 }

// demand is the CPU time that, with today's delays and queueing, comes to a CPU part of ms.
func (m model) demand(ms float64) float64 {
	if !m.queues() {
		return ms
	}
	lo, hi, delay := 0.0, ms, m.now.delay()
	for range 50 {
		if mid := (lo + hi) / 2; residence(m.sessions, m.cores, mid, delay) < ms {
			lo = mid
		} else {
			hi = mid
		}
	}
	return (lo + hi) / 2
}

// onCPU is a transaction's CPU part when its other parts take delay ms. It runs for own ms.
// The CPUs spend total ms on it; the excess overlaps the delay, and adds only queueing.
// saturated says that the CPUs would be at least 90 % busy.
func (m model) onCPU(own, total, delay float64) (ms float64, saturated bool) {
	if !m.queues() {
		return own, false
	}
	total = max(total, own)
	queueing := residence(m.sessions, m.cores, total, max(delay+own-total, 0)) - total
	floor := float64(m.sessions) * total / m.cores // the latency at which the CPUs are never idle
	ms = max(own+queueing, floor-delay)
	return ms, floor >= 0.9*(ms+delay)
}

// residence is the time at processors, queueing included, of one of n sessions
// that circulate between them and a delay (ms): exact mean value analysis
// (Reiser and Lavenberg, "Mean-Value Analysis of Closed Multichain Queuing
// Networks", 1980) with Seidmann's approximation of several servers ("Computerized
// closed queueing network models of flexible manufacturing systems", 1987): one of
// demand/cores in front of a delay of the rest.
func residence(n int, cores, demand, delay float64) float64 {
	each := demand / max(cores, 1)
	fixed := demand - each
	if cores < 1 {
		each, fixed = demand/cores, 0
	}
	queue, r := 0.0, each
	for k := 1; k <= n; k++ {
		r = each * (1 + queue)
		queue = float64(k) / (r + fixed + delay) * r
	}
	return r + fixed
}

// minIOSamples is how often a session must have been seen waiting for a flush or a read.
const minIOSamples = 20

func ioSamples(d Diagnosis) (n int) {
	for _, p := range d.Breakdown {
		if p.Name == CommitFlush || p.Name == PageReads {
			n += p.Samples
		}
	}
	return n
}

func (a *assessor) whatIf() {
	if a.cpuPressure() != "" && a.d.Verdict.Storage != Yes {
		return // the measured latencies are not the disk's
	}
	if waitsForLocks(a.d.Verdict.Cause) && a.d.Verdict.Storage == No || ioSamples(a.d) < minIOSamples {
		return // the estimate would be mostly sampling error
	}
	if p, ok := Predict(a.d, LocalNVMe()); ok && p.Times >= 1.05 {
		a.d.WhatIf = append(a.d.WhatIf, p)
	}
}
