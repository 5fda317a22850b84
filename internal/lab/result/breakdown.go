package result

import (
	"math"

	"github.com/holdfast-db/holdfast/internal/measure/stats"
)

const confidence = 0.95

// Part is one share of a commit's time over the repetitions of a group, in ms:
// their mean with its 95 % interval.
type Part struct {
	Name   string
	Ms     float64
	Lo, Hi float64 // both NaN where one repetition bounds nothing
}

// Bounded says whether the part has an interval.
func (p Part) Bounded() bool { return !math.IsNaN(p.Lo) && !math.IsNaN(p.Hi) }

// Names of the parts of a commit.
const (
	PartFlush       = "flush"
	PartReplication = "replication"
	PartLocks       = "row locks"
	PartRest        = "other"
)

// Breakdown is what the transactions of a group are made of.
type Breakdown struct {
	Total     Part
	Parts     []Part // in the order in which they come, the rest last; they add up to the whole
	DiskFlush *Part  // what one flush took by the disk's own clock, nil where it has none
	N         int    // repetitions
	Samples   float64
}

// lockShare is the part of the whole from which waiting for rows is told apart
// from the rest.
const lockShare = 0.02

// CommitBreakdown takes a group's mean transaction apart; ok is false where the parts
// were not measured. The whole is the time that a transaction itself took: of an
// open loop, without the time that it waited for its start. The parts are
// those of the waits that were sampled, the rest is the difference; it can come
// out below zero where sampling erred by more than there is.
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

// Names of the parts of a transaction that waits for storage, besides those of a
// commit.
const (
	PartReads  = "page reads"
	PartWrites = "data writes"
	PartCPU    = "CPU"
	PartClient = "client and others"
)

// StorageBreakdown takes the mean transaction of a group apart by what diagnose
// found; ok is false where it found nothing. The last part is what is left of the
// whole, which is what the client saw.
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

// allLatency is the mean of all transactions, those of readers beside included.
func allLatency(m map[string]float64) (ms float64, ok bool) {
	ms, ok = m["latency_mean_ms"]
	if r, beside := m["read_latency_mean_ms"]; ok && beside && m["tps"]+m["read_tps"] > 0 {
		ms = (ms*m["tps"] + r*m["read_tps"]) / (m["tps"] + m["read_tps"])
	}
	return ms, ok
}
