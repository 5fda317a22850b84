package result

import (
	"math"

	"github.com/holdfast-db/holdfast/internal/measure/stats"
)

const confidence = 0.95

// Part is one component of a transaction's latency, in ms: the mean over a group's
// repetitions, with its 95 % interval.
type Part struct {
	Name   string
	Ms     float64
	Lo, Hi float64 // NaN for a single repetition
}

// Bounded reports whether the part has an interval.
func (p Part) Bounded() bool { return !math.IsNaN(p.Lo) && !math.IsNaN(p.Hi) }

// Names of the parts of a commit.
const (
	PartFlush       = "flush"
	PartReplication = "replication"
	PartLocks       = "row locks"
	PartRest        = "other"
)

// Breakdown splits a group's mean transaction latency into parts.
type Breakdown struct {
	Total     Part
	Parts     []Part // they add up to Total; the remainder is last
	DiskFlush *Part  // the duration of one flush as timed by the disk, or nil
	N         int    // repetitions
	Samples   float64
}

// lockShare is the share of the total from which row locks get a part of their own.
const lockShare = 0.02

// CommitBreakdown splits a commit group's mean latency by the sampled wait events. ok is false if
// none were sampled. In an open loop, the total is the service time, without queueing.
// The last part is the remainder, which sampling error can make negative.
func CommitBreakdown(g *Group) (c Breakdown, ok bool) {
	var totals, flush, replication, locks, rest, disk []float64
	for _, cell := range g.Usable() {
		m := cell.Metrics
		total, have := m["service_mean_ms"]
		if !have {
			total, have = m["latency_mean_ms"]
		}
		f, haveFlush := m["commit_flush_ms"]
		r, haveReplication := m["replication_ms"]
		if !have || !haveFlush || !haveReplication {
			continue
		}
		totals, flush, replication, locks = append(totals, total), append(flush, f), append(replication, r), append(locks, m["lock_ms"])
		c.Samples += m["wait_samples"]
		if d, ok := m["disk_flush_mean_ms"]; ok {
			disk = append(disk, d)
		}
	}
	if len(totals) == 0 {
		return c, false
	}
	c.N, c.Total = len(totals), newPart("", totals)
	separateLocks := stats.Mean(locks) >= lockShare*c.Total.Ms
	for i := range totals {
		left := totals[i] - flush[i] - replication[i]
		if separateLocks {
			left -= locks[i]
		}
		rest = append(rest, left)
	}
	c.Parts = []Part{newPart(PartFlush, flush), newPart(PartReplication, replication)}
	if separateLocks {
		c.Parts = append(c.Parts, newPart(PartLocks, locks))
	}
	c.Parts = append(c.Parts, newPart(PartRest, rest))
	if len(disk) > 0 {
		p := newPart("", disk)
		c.DiskFlush = &p
	}
	return c, true
}

func newPart(name string, v []float64) Part {
	p := Part{Name: name, Ms: stats.Mean(v), Lo: math.NaN(), Hi: math.NaN()}
	if len(v) > 1 {
		iv := stats.MeanInterval(v, confidence, 1)
		p.Lo, p.Hi = iv.Lo, iv.Hi
	}
	return p
}

// Names of the further parts of a storage-bound transaction.
const (
	PartReads  = "page reads"
	PartWrites = "data writes"
	PartCPU    = "CPU"
	PartClient = "client and others"
)

// StorageBreakdown splits a group's mean client latency by the findings of diagnose.
// ok is false if there are none. The last part is the remainder.
func StorageBreakdown(g *Group) (c Breakdown, ok bool) {
	names := []struct{ part, metric string }{
		{PartReads, "page_read_ms"}, {PartFlush, "commit_flush_ms"}, {PartWrites, "data_write_ms"},
		{PartReplication, "replication_ms"}, {PartLocks, "lock_ms"}, {PartCPU, "cpu_ms"},
	}
	var totals, rest []float64
	values := make([][]float64, len(names))
	for _, cell := range g.Usable() {
		m := cell.Metrics
		total, have := allLatency(m)
		if _, seen := m["page_read_ms"]; !have || !seen {
			continue
		}
		totals = append(totals, total)
		for i, n := range names {
			values[i] = append(values[i], m[n.metric])
			total -= m[n.metric]
		}
		rest = append(rest, total)
		c.Samples += m["wait_samples"]
	}
	if len(totals) == 0 {
		return c, false
	}
	c.N, c.Total = len(totals), newPart("", totals)
	for i, n := range names {
		if n.part == PartReplication && stats.Mean(values[i]) == 0 {
			continue
		}
		c.Parts = append(c.Parts, newPart(n.part, values[i]))
	}
	c.Parts = append(c.Parts, newPart(PartClient, rest))
	return c, true
}

// allLatency returns the mean latency of updates and concurrent reads together.
func allLatency(m map[string]float64) (ms float64, ok bool) {
	ms, ok = m["latency_mean_ms"]
	if r, beside := m["read_latency_mean_ms"]; ok && beside && m["tps"]+m["read_tps"] > 0 {
		ms = (ms*m["tps"] + r*m["read_tps"]) / (m["tps"] + m["read_tps"])
	}
	return ms, ok
}
