package diagnose

import (
	"math"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/procfs"
	"pgregory.net/rapid"
)

func TestPredict(t *testing.T) {
	// One session: the flush alone changes, by its ratio.
	one := Assess(newScene(250, 0, func(i int) []Group {
		if i%4 == 0 {
			return []Group{client(1, "active", "", "")}
		}
		return []Group{client(1, "active", "IO", "WALSync")}
	}).counter("pg_stat_wal", "wal_sync", 5000).onHost(4).e)
	p, ok := Predict(one, Disk{Name: "x", FlushMs: 0.3})
	if !ok || math.Abs(p.FromMs-4.05) > 0.01 || math.Abs(p.Ms-(0.3+1+0.05)) > 0.02 {
		t.Errorf("%v %+v", ok, p)
	}
	// Many on few processors: they are the next limit, and no faster than cores ÷ demand.
	many := Assess(newScene(1000, 0, always(client(30, "active", "LWLock", "WALWrite"), client(2, "active", "", ""))).counter("pg_stat_wal", "wal_sync", 6000).onHost(2).e)
	p, ok = Predict(many, Disk{Name: "x", FlushMs: 0.01})
	if ok { // the flush is not timed here, since the leader was never seen in it
		t.Errorf("%+v", p)
	}
	many.Storage.FlushMs = new(3.0)
	p, ok = Predict(many, Disk{Name: "x", FlushMs: 0.01})
	if !ok || p.BoundBy != "cpu" || p.Ms < 18 || p.Ms > 34 {
		t.Errorf("%v %+v", ok, p)
	}
	if _, ok := Predict(one, Disk{Name: "slower", FlushMs: 9}); ok {
		t.Error("a slower disk promises nothing")
	}
	if _, ok := Predict(Diagnosis{}, LocalNVMe()); ok {
		t.Error("nothing is known")
	}
}

// TestResidence holds the queue against what is known of it exactly.
func TestResidence(t *testing.T) {
	for _, c := range []struct {
		n                          int
		cores, demand, delay, want float64
	}{
		{1, 2, 3, 10, 3},       // alone: no queue
		{50, 1, 1, 0, 50},      // all in one queue
		{100, 2, 1, 10, 40},    // bound: n × demand ÷ cores − delay
		{4, 1000, 5, 5, 5},     // processors to spare
		{100, 0.5, 1, 10, 190}, // half a core
	} {
		if got := residence(c.n, c.cores, c.demand, c.delay); math.Abs(got-c.want) > 0.03*c.want {
			t.Errorf("%+v: %.3f", c, got)
		}
	}
}

// diagnosed is a remote diagnosis of sessions that never pause, with a flush of 3 ms and a read of 1 ms.
func diagnosed(sessions float64, ms parts) Diagnosis {
	total := ms.sum(PartNames()...)
	d := Diagnosis{Seconds: 10, Ms: &total, Rates: Rates{TPS: new(1000 * sessions / total)}, Storage: Storage{FlushMs: new(3.0), ReadMs: new(1.0)}}
	for _, name := range PartNames() {
		d.Breakdown = append(d.Breakdown, Part{Name: name, Ms: new(ms[name])})
	}
	return d
}

// TestPredictRange changes one input at a time. The ends are worked out by hand.
func TestPredictRange(t *testing.T) {
	commit, read := parts{CommitFlush: 3, CPU: 0.2}, parts{PageReads: 10, CPU: 0.2}
	group := parts{CommitFlush: 6, CPU: 0.1} // 10,000 transactions in 10 s with 6.1 sessions
	for _, c := range []struct {
		name      string
		sessions  float64
		ms        parts
		change    func(*Diagnosis)
		low, high float64
		boundBy   string
	}{
		{name: "one session waits for one flush", sessions: 1, ms: commit, low: 0.5, high: 0.5},
		{name: "wake-ups stay", sessions: 1, ms: commit, low: 0.6, high: 0.9,
			change: func(d *Diagnosis) { d.Host = &Host{Cores: 2, WakeupMs: new(0.1)} }},
		{name: "commits may start to queue", sessions: 8, ms: parts{CommitFlush: 3, Client: 1}, low: 1.3, high: 1.6},
		{name: "commits may stop queueing", sessions: 8, ms: parts{CommitFlush: 6, Client: 1}, low: 1.3, high: 1.6},
		{name: "commits stay in step", sessions: 8, ms: group, low: 0.6, high: 0.7},
		{name: "few transactions write", sessions: 8, ms: parts{CommitFlush: 0.3, CPU: 1}, low: 1.03, high: 1.06},
		{name: "reads may be cached", sessions: 1, ms: read, low: 0.45, high: 1.2},
		{name: "the device counts its reads", sessions: 1, ms: read, low: 1, high: 1.2,
			change: func(d *Diagnosis) { d.Storage.UncachedShare = new(0.8) }},
		{name: "data writes may stay", sessions: 1, ms: parts{CommitFlush: 3, DataWrites: 1}, low: 0.4, high: 1.3},
		{name: "replication stays", sessions: 1, ms: parts{CommitFlush: 3, Replication: 2}, low: 2.3, high: 2.3},
		{name: "lock waits follow the holder", sessions: 1, ms: parts{CommitFlush: 3, RowLocks: 30}, low: 3.3, high: 3.3},
		{name: "sampling error stays", sessions: 1, ms: commit, low: 0.4, high: 0.7, change: func(d *Diagnosis) {
			cpu := (&assessor{d: *d}).part(CPU)
			cpu.Lo, cpu.Hi = new(0.1), new(0.4)
		}},
		{name: "CPU time inside I/O calls saturates", sessions: 6.1, ms: group, low: 0.61, high: 3, boundBy: "cpu",
			change: func(d *Diagnosis) { d.Host = &Host{Cores: 2, ServerCPUMs: new(0.4), OtherKernel: new(6.0)} }},
		{name: "steal saturates", sessions: 6.1, ms: group, low: 0.61, high: 3, boundBy: "cpu",
			change: func(d *Diagnosis) { d.Host = &Host{Cores: 2, ServerCPUMs: new(0.4), StealPercent: new(30.0)} }},
		{name: "a cgroup limit counts only the server", sessions: 6.1, ms: group, low: 0.68, high: 2.4, boundBy: "cpu",
			change: func(d *Diagnosis) {
				d.Host = &Host{Cores: 64, CPULimit: new(1.0), ServerCPUMs: new(0.4), OtherKernel: new(100.0)}
			}},
		{name: "background work on a large host adds nothing", sessions: 2, ms: group, low: 0.6, high: 0.7,
			change: func(d *Diagnosis) { d.Host = &Host{Cores: 64, ServerCPUMs: new(0.2), OtherKernel: new(5.0)} }},
	} {
		t.Run(c.name, func(t *testing.T) {
			d := diagnosed(c.sessions, c.ms)
			if c.change != nil {
				c.change(&d)
			}
			p, ok := Predict(d, Disk{Name: "x", FlushMs: 0.3, ReadMs: 0.1})
			if !ok || math.Abs(p.LowMs/c.low-1) > 0.05 || math.Abs(p.HighMs/c.high-1) > 0.05 || p.BoundBy != c.boundBy {
				t.Errorf("%v: %.3f to %.3f ms, bound by %q; want %v to %v, %q", ok, p.LowMs, p.HighMs, p.BoundBy, c.low, c.high, c.boundBy)
			}
		})
	}
}

// TestPredictNoGain: a local disk's latency plus the host's wake-ups is no reason to change disks.
func TestPredictNoGain(t *testing.T) {
	d := diagnosed(4, parts{CommitFlush: 0.8, CPU: 0.1})
	d.Storage.FlushMs, d.Host = new(0.4), &Host{Cores: 2, WakeupMs: new(0.02)}
	if p, ok := Predict(d, LocalNVMe()); ok {
		t.Error(p.Sentence)
	}
}

func TestPredictSentence(t *testing.T) {
	p, _ := Predict(diagnosed(8, parts{CommitFlush: 6, Client: 1}), LocalNVMe())
	want := "On a local NVMe disk (flush 0.34 ms), a transaction would take 1.34 to 1.68 ms instead of 7.00: 4.2 to 5.2 times as fast, if the CPUs keep up."
	if p.Sentence != want || strings.Contains(p.Basis, "page cache") {
		t.Errorf("%s\n%s", p.Sentence, p.Basis)
	}
}

// TestPredictOrder: for all inputs, the best case is no slower than the worst, and the range is finite.
func TestPredictOrder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		draw := func(name string, most int) float64 { return float64(rapid.IntRange(0, 100*most).Draw(t, name)) / 100 }
		ms := parts{}
		for _, name := range PartNames() {
			ms[name] = draw(name, 20)
		}
		ms[CommitFlush] += 0.01
		d := diagnosed(0.01+draw("sessions", 100), ms)
		if cores := rapid.IntRange(0, 16).Draw(t, "cores"); cores > 0 {
			d.Host = &Host{Cores: cores, WakeupMs: new(draw("wake-up", 1) / 2), ServerCPUMs: new(draw("server", 5)), OtherKernel: new(draw("kernel", 5))}
		}
		m := newModel(d, LocalNVMe())
		if worst, _ := m.worst(); m.best() > worst*1.001 {
			t.Fatalf("best case %v, worst case %v", m.best(), worst)
		}
		p, ok := Predict(d, LocalNVMe())
		if !ok || !(0 < p.LowMs && p.LowMs <= p.Ms && p.Ms <= p.HighMs && p.HighMs <= p.FromMs+1e-4) {
			t.Fatalf("%v %+v", ok, p)
		}
	})
}

// TestWakeupAndKernelTime follows the host's counters into a diagnosis.
func TestWakeupAndKernelTime(t *testing.T) {
	s := newScene(500, 4000, always(client(8, "active", "IO", "DataFileRead"))).onHost(2)
	h := s.e.Host
	h.Begin.setCPU(procfs.Stat{ContextSwitches: 1000})
	h.End.setCPU(procfs.Stat{CPUTotal: procfs.CPUStat{User: 9, System: 5, Idle: 20, IRQ: 0.4, SoftIRQ: 0.6, Steal: 5}, ContextSwitches: 101000})
	h.Begin.ServerKernel, h.End.ServerKernel = new(1.0), new(3.0)
	h.Begin.RunQueue, h.End.RunQueue = map[int]RunQueue{}, map[int]RunQueue{1: {WaitNs: 2e7, Runs: 1000}}
	h.Begin.Data, h.End.Data = &DeviceCounters{}, &DeviceCounters{At: 20 * time.Second, Reads: 20000}
	d := Assess(s.e)
	// 0.02 ms in the run queue, and 5 s of steal over 50,000 sleeps.
	if wakeup, kernel := deref(d.Host.WakeupMs), deref(d.Host.OtherKernel); wakeup != 0.12 || kernel != 4 {
		t.Errorf("wake-up %v ms, kernel %v s", wakeup, kernel)
	}
	if share := deref(d.Storage.UncachedShare); share != 0.25 {
		t.Errorf("uncached share %v", share)
	}
}

func TestNoEstimateFromNoise(t *testing.T) {
	for want, every := range map[bool]int{true: 2, false: 1000} {
		d := Assess(newScene(250, 0, func(i int) []Group {
			if i%every == 0 {
				return []Group{client(1, "active", "IO", "WALSync")}
			}
			return nil
		}).counter("pg_stat_wal", "wal_sync", 5000).onHost(4).e)
		d.Storage.FlushMs, d.WhatIf = new(3.0), nil
		a := assessor{d: d}
		a.whatIf()
		if (len(a.d.WhatIf) > 0) != want {
			t.Errorf("with %d samples of I/O: %+v", ioSamples(d), a.d.WhatIf)
		}
	}
}

// Six sessions hold one lock in turn, each for a sleep of 20 ms and a flush of 3 ms.
func TestLocksHeldWhileSleepingGainLittle(t *testing.T) {
	d := Diagnosis{Ms: new(138.0), Breakdown: []Part{{Name: CommitFlush, Ms: new(3.0)}, {Name: Unexplained, Ms: new(20.0)}, {Name: RowLocks, Ms: new(115.0)}}}
	d.Storage.FlushMs = new(3.0)
	if p, ok := Predict(d, LocalNVMe()); !ok || p.LowMs < 120 || p.HighMs > 124 {
		t.Errorf("want about 122 ms: %+v", p)
	}
}
