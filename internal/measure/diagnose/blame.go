package diagnose

import (
	"fmt"
	"math"
	"slices"
)

// How slow the disk is, as one of Yes, No and CantTell: a disk is neither blamed
// nor cleared for what was not measured.

// flushLooksSlow says whether commits wait for a slow flush. Where none was timed, the time
// that transactions wait for theirs tells of one that is much slower or quicker than that:
// whoever comes late to a group commit waits for two, and for a processor.
func (a *assessor) flushLooksSlow() string {
	s, waits := &a.d.Storage, 0.0
	if p := a.part(CommitFlush); p != nil {
		waits = deref(p.Ms)
	}
	switch {
	case deref(s.FlushMs) >= slowFlushMs:
		return Yes
	case s.FlushMs != nil && waits < 3*slowFlushMs:
		return No
	case s.FlushMs != nil: // commits queue for something else
		return CantTell
	}
	if h := a.d.Host; h != nil && h.WAL != nil && h.WAL.FlushMs != nil { // less than a flush of the file
		if *h.WAL.FlushMs >= slowFlushMs {
			return Yes
		}
		return CantTell
	}
	if waits >= 8*slowFlushMs {
		return Yes
	}
	if rate := deref(s.FlushesPerS); rate > 0 && a.hiddenWork == 0 {
		// Few were seen: what their number may be by chance is two standard errors more.
		seen := float64(a.seen[CommitFlush].n)
		most := (seen + 2*math.Sqrt(seen) + 1) / float64(len(a.e.Samples))
		if 1000*most/rate < slowFlushMs {
			return No
		}
	}
	return CantTell
}

// deviceReads are the mean time of a read by the device's own counters, nil where there was
// none, and how many were under way on average.
func (a *assessor) deviceReads() (ms *float64, underWay float64, known bool) {
	h := a.e.Host
	if h == nil || a.d.Host == nil || a.d.Host.Data == nil || a.d.Host.Data.IOPS == nil {
		return nil, 0, false
	}
	b, e := h.Begin.Data, h.End.Data
	return a.d.Host.Data.ReadMs, (e.ReadMs - b.ReadMs) / 1000 / (e.At - b.At).Seconds(), true
}

// readsLookSlow says whether sessions wait for a disk that reads slowly. A mean below
// that is no proof of a quick one: most pages may come from the kernel's cache,
// and the time go into the few that do not. Only the device knows.
func (a *assessor) readsLookSlow() string {
	s := &a.d.Storage
	if deref(s.ReadMs) >= slowReadMs {
		return Yes
	}
	device, underWay, known := a.deviceReads()
	switch {
	case !known || a.e.Begin != nil && len(a.e.Begin.Views["tablespaces"]) > 0: // on other disks, perhaps
		return CantTell
	case deref(device) < slowReadMs || underWay < a.seen[PageReads].mean()/2:
		return No
	case a.vacuumed+a.longIn[PageReads]+a.all["io:basebackupread"] > a.seen[PageReads].n/4: // the device's reads may be theirs
		return CantTell
	}
	return Yes
}

// writesSlow says whether the disk of the data is as busy as it can be. Most writes go to
// the kernel's cache, and then say nothing of it.
func (a *assessor) writesSlow() string {
	h := a.d.Host
	switch {
	case h == nil || h.Data == nil || h.Data.Util == nil:
		return CantTell
	case *h.Data.Util >= 0.8 || h.Data.Plateau != "":
		return Yes
	}
	return No
}

// besideStorage is about waits for other things: the disk has a part in the time if it is
// slow, and waited for as well.
func (a *assessor) besideStorage() string {
	if share, slow := a.onStorage(); share >= 0.25 {
		return slow
	}
	return No
}

// onStorage is the share of the time for which storage is waited for, parts left
// out aside, and whether the disk is slow at what it is mostly.
func (a *assessor) onStorage(without ...string) (share float64, slow string) {
	rest := max(1-a.share(without...), 0.01)
	reads, flushes, writes := a.share(PageReads), a.share(CommitFlush, OtherWAL), a.share(DataWrites)
	share = (reads + flushes + writes) / rest
	switch max(reads, flushes, writes) {
	case reads:
		return share, a.readsSlow()
	case flushes:
		return share, a.flushSlow()
	}
	return share, a.writesSlow()
}

// suspectNeighbours adds other programs to a verdict on storage, if the disk moves far more than Postgres can account for.
func (a *assessor) suspectNeighbours() {
	const leastMBps, factor, page = 30, 10, 8192
	v, h := &a.d.Verdict, a.d.Host
	aboutStorage := slices.Contains([]string{CauseFlush, CauseReads, CauseIOPS, CauseReplication}, v.Cause)
	// The counters lack what these are still reading or writing.
	uncounted := a.long.n+a.vacuumed+a.all["io:basebackupread"] > 0 || a.share(DataWrites) >= 0.1 || a.hiddenWork > 0
	if !aboutStorage || uncounted || h == nil || h.Data == nil || a.fullSpan() <= 0 {
		return
	}
	var pages float64
	for _, counter := range [][2]string{{"pg_stat_database", "blks_read"}, {"pg_stat_bgwriter", "buffers_checkpoint"}, {"pg_stat_bgwriter", "buffers_clean"},
		{"pg_stat_bgwriter", "buffers_backend"}, {"pg_stat_io", "writes"}, {"pg_stat_wal", "wal_write"}} {
		n, _ := a.e.delta(counter[0], nil, counter[1])
		pages += n
	}
	ownMBps := (page*pages/a.fullSpan() + deref(a.d.Rates.WALBytesPerS) + 2*deref(a.d.Rates.TempBytesPerS)) / 1e6
	if all := deref(h.Data.MBps); all >= max(leastMBps, factor*ownMBps) {
		v.Sentences[0] += fmt.Sprintf(" Other programs load the disk: it moves %s MB/s, and Postgres accounts for %s.", figure(all), figure(ownMBps))
		a.d.Clues.DiskShared = true
		v.Advice = "Find that program with iotop or pidstat -d, such as a copy or a backup. Slow it down, or move it to another disk or time."
	}
}
