package failover

import "time"

// Fault is what keeps a primary from doing its work.
type Fault int

// The faults.
const (
	Fit          Fault = iota
	CannotCommit       // the disk is full, read-only or stuck
	FileLost           // the file was deleted, replaced or overwritten
)

// How long each fault must last. CannotCommit leaves time for the report of a standby whose disk has filled too.
var patience = map[Fault]time.Duration{CannotCommit: 3 * time.Second, FileLost: time.Second / 2}

// Fitness decides when a primary gives up its role. The zero Fitness is fit.
type Fitness struct {
	fault Fault
	since Instant
}

// Observe records the current fault.
func (f *Fitness) Observe(fault Fault, now Instant) {
	if fault != f.fault {
		*f = Fitness{fault, now}
	}
}

func (f *Fitness) lasting(now Instant) bool {
	return f.fault != Fit && now-f.since >= patience[f.fault]
}

// Unwritable reports whether commits fail or go nowhere.
func (f *Fitness) Unwritable(now Instant) bool { return f.lasting(now) }

// Resign reports whether the primary must stop. Without a standby it keeps serving what
// it can, unless its file is lost: then a restore on the same host is better than waiting.
func (f *Fitness) Resign(standbyReady bool, now Instant) bool {
	return f.lasting(now) && (standbyReady || f.fault == FileLost)
}
