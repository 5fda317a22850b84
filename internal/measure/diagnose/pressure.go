package diagnose

import (
	"fmt"
	"slices"
)

// A process keeps its wait event until it runs again. When CPUs are scarce, both the
// samples and the server's I/O timers therefore include time in the run queue.

// cpuPressure describes the host's CPU shortage, or returns "" if none is visible.
func (a *assessor) cpuPressure() string {
	h := a.d.Host
	switch {
	case h == nil:
		return ""
	case deref(h.Throttled) >= 20:
		return fmt.Sprintf("the Postgres cgroup was throttled %.0f %% of the time", *h.Throttled)
	case deref(h.StealPercent) >= 20:
		return fmt.Sprintf("CPU steal is %.0f %%", *h.StealPercent)
	}
	var text string
	switch busy := deref(h.BusyPercent); {
	case deref(h.PSICPU) >= 40 && busy >= 85:
		text = fmt.Sprintf("CPU pressure is %.0f %%", *h.PSICPU)
	case h.PSICPU == nil && busy >= 97:
		text = fmt.Sprintf("the host is %.0f %% busy", busy)
	default:
		return ""
	}
	if all := deref(h.CPUSeconds); h.ServerCPU != nil && *h.ServerCPU < all/2 {
		text += fmt.Sprintf(", and other programs use %.0f %% of the CPU time", 100*(1-*h.ServerCPU/all))
	}
	return text
}

// wakeups bounds how often one I/O call sleeps: a flush waits for the data, the journal and
// the device cache, plus a margin.
const wakeups = 4

// wakeupMs is the mean run queue wait of the server's processes per wake-up.
func (a *assessor) wakeupMs() (ms float64, known bool) {
	if a.e.Host.Begin.RunQueue == nil {
		return 0, false
	}
	var waited, runs int64
	for pid, end := range a.e.Host.End.RunQueue {
		begin := a.e.Host.Begin.RunQueue[pid]
		waited, runs = waited+end.WaitNs-begin.WaitNs, runs+end.Runs-begin.Runs
	}
	return float64(waited) / 1e6 / float64(max(runs, 1)), runs > 0 && waited > 0
}

// discountCPU revises an answer to "is the disk slow?" under CPU pressure. seen is the
// latency inside Postgres, device the kernel's figure, and slow the threshold, all in ms.
func (a *assessor) discountCPU(answer string, seen float64, device *float64, slow float64) string {
	if answer == No || a.cpuPressure() == "" {
		return answer
	}
	wakeup, known := a.wakeupMs()
	switch {
	case device != nil && *device < slow:
		return No
	case device != nil && *device >= max(seen/2, 2*slow): // pressure inflates device times too
		return answer
	case device == nil && known && seen-wakeups*wakeup >= max(slow, seen/3):
		return answer
	}
	return CantTell
}

// deviceFlushMs is the WAL device's latency. A device without a volatile cache gets
// no flush requests, so the cost shows in its writes.
func (a *assessor) deviceFlushMs() *float64 {
	h := a.d.Host
	if h == nil || h.WAL == nil || h.WAL.WriteMs == nil && h.WAL.FlushMs == nil {
		return nil
	}
	return new(max(deref(h.WAL.FlushMs), deref(h.WAL.WriteMs)))
}

func (a *assessor) flushSlow() string {
	return a.discountCPU(a.flushLooksSlow(), deref(a.d.Storage.FlushMs), a.deviceFlushMs(), slowFlushMs)
}

func (a *assessor) readsSlow() string {
	device, _, known := a.deviceReads()
	switch {
	case a.e.Begin != nil && len(a.e.Begin.Views["tablespaces"]) > 0:
		device = nil // the reads may be on other devices
	case known && device == nil:
		device = new(0.0) // every read hit the page cache
	}
	return a.discountCPU(a.readsLookSlow(), deref(a.d.Storage.ReadMs), device, slowReadMs)
}

// pressureVerdict makes CPU pressure the cause of waits that storage does not explain,
// and mentions it beside any other cause.
func (a *assessor) pressureVerdict() {
	v, pressure := &a.d.Verdict, a.cpuPressure()
	if pressure == "" {
		return
	}
	if v.Cause == CauseIOPS {
		v.Storage = a.readsSlow()
	}
	if v.Storage == Yes || !slices.Contains([]string{CauseFlush, CauseReads, CauseIOPS, CauseNone, CauseCPUWork, CauseCPU}, v.Cause) {
		a.also += " Also: " + pressure + "."
		return
	}
	text := "The CPUs are saturated: " + pressure + "."
	if v.Cause == CauseCPU || v.Cause == CauseCPUWork {
		text += " Running or waiting to run takes " + a.of(CPU) + "."
	} else {
		text += " The I/O waits that Postgres reports include waiting for a CPU."
	}
	if device := a.deviceFlushMs(); device != nil && a.share(CommitFlush) >= 0.25 {
		text += fmt.Sprintf(" The WAL device itself takes %s ms.", figure(*device))
	}
	a.say(CauseCPU, text, "Find what uses the CPUs (top, pg_stat_statements). Reduce that load or add CPUs, then run diagnose again.")
}
