package node

import (
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// This file is about when the agent does things sooner than on its beat, and when it
// may rest. No decision hangs on it.

// foresee prepares for an election when the primary has missed its beats, once in a
// silence: no decision hangs on it.
func (a *agent) foresee() {
	a.mu.Lock()
	p := a.view.Register.Primary.Node
	heard := a.heardAt[p]
	a.mu.Unlock()
	if a.inst == nil || p == a.self || heard.IsZero() || heard.Equal(a.foreseen) || time.Since(heard) < a.timing.Suspect*2/5 {
		return
	}
	a.foreseen = heard
	a.stir()
	a.inst.Foresee()
}

// calmAfter is how long nothing has to happen before the cluster counts as at rest.
const calmAfter = 10 * time.Second

// stir notes that something is under way.
func (a *agent) stir() {
	a.stirred = time.Now()
	a.rest()
}

func (a *agent) rest() {
	if calm := time.Since(a.stirred) > calmAfter && (a.backups == nil || !a.backups.Busy()); calm != a.calm {
		a.calm = calm
		a.o.Calm(calm)
	}
}

// hurried says whether the core should know the time more exactly than by the
// ticker: while this node leads a register whose primary is elsewhere or not named,
// every tenth of a heartbeat waited for is time without writes.
func (a *agent) hurried(e cluster.Event) bool {
	_, first := e.(cluster.Leadership)
	v := a.view // only this goroutine writes it
	return first || v.Leads && (v.Register.Electing() || v.Register.Primary.Node != a.self) && time.Since(a.ticked) > a.timing.Heartbeat/10
}

// news says whether something has come about just now that leads on at once, here or
// elsewhere: a newer register, of which its followers would hear with the next beat of
// its leader, or the end of a primary's stop for a switchover.
func (a *agent) news(e cluster.Event) bool {
	switch x := e.(type) {
	case cluster.ProposeDone:
		return x.Outcome == cluster.Committed
	case cluster.Done:
		return x.LSN != 0 // a stop or a row that others wait for
	case cluster.Received:
		hb, ok := x.Message.(cluster.Heartbeat)
		return ok && hb.Version > a.view.Register.Version && time.Since(a.ticked) > time.Millisecond
	}
	return false
}

// cut says whether a standby's stream has ended just now: in a switchover the old
// primary waits to hear what it holds.
func (a *agent) cut(e cluster.Event) bool {
	x, ok := e.(cluster.PostgresSeen)
	a.mu.Lock()
	defer a.mu.Unlock()
	return ok && a.pg.Upstream != "" && x.Postgres.Upstream == ""
}
