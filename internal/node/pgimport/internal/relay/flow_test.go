package relay

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// simulation has a source whose nth transaction commits at LSN n, and a subscriber with a standby.
type simulation struct {
	end, confirmed wal.LSN // of the source and its slot

	wal        []record // the primary's
	replicated int      // how much of it the standby has

	flow      Flow
	next      wal.LSN // the transaction that the source sends next; 0 without a stream
	pending   int     // the length of wal after the commit of durable_lsn that waits
	startOver bool

	confirmEarly, skipCheck bool // deliberate bugs
}

// record is an applied transaction or a stored durable position.
type record struct{ row, durable wal.LSN }

func (s *simulation) stored() (origin, durable wal.LSN) {
	origin, durable = 1, 1
	for _, r := range s.wal {
		origin, durable = max(origin, r.row+1), max(durable, r.durable)
	}
	return origin, durable
}

// restart replaces the session, after a crash or failover that kept some of the WAL.
func (s *simulation) restart(kept int) {
	s.wal, s.replicated = s.wal[:kept], kept // the claim waits for the standby
	_, durable := s.stored()
	s.flow, s.next, s.pending = Flow{Applied: durable, Durable: durable}, 0, 0
}

func (s *simulation) step(rng *rand.Rand, forced bool) {
	origin, durable := s.stored()
	switch n := rng.IntN(40); {
	case n < 8:
		s.end++
	case n < 18 && s.next == 0:
		s.startOver = !s.skipCheck && !Resumable(s.confirmed, durable)
		s.next = max(origin, s.confirmed)
	case n < 18 && s.next < s.end && s.flow.admits(s.next):
		s.wal = append(s.wal, record{row: s.next})
		s.next++
	case n >= 18 && n < 25 && s.next != 0:
		flushed := s.flow.Feedback(s.next)
		if s.confirmEarly {
			flushed = s.flow.Applied
		}
		s.confirmed = max(s.confirmed, flushed)
	case n >= 25 && n < 30 && s.pending == 0:
		s.wal = append(s.wal, record{durable: s.flow.Applied})
		s.pending = len(s.wal)
	case n >= 30 && n < 36:
		s.replicated += rng.IntN(len(s.wal) - s.replicated + 1)
		if s.pending != 0 && s.replicated >= s.pending {
			s.flow.Durable, s.pending = s.wal[s.pending-1].durable, 0
		}
	case n == 36:
		s.next = 0 // the worker restarts
	case n == 37:
		s.restart(s.replicated + rng.IntN(len(s.wal)-s.replicated+1))
	case n == 38 && forced:
		s.restart(rng.IntN(len(s.wal) + 1))
	}
}

// simulate counts the schedules that continue with a missing or repeated row, and those that start over.
func simulate(template simulation, forced bool) (corrupt, startedOver int) {
	for seed := range uint64(300) {
		s, rng := template, rand.New(rand.NewPCG(seed, 0))
		s.end, s.confirmed = 1, 1
		s.restart(0)
		for i := 0; i < 300 && !s.startOver; i++ {
			s.step(rng, forced)
		}
		rows := slices.DeleteFunc(s.wal, func(r record) bool { return r.row == 0 })
		if len(rows) > 0 && rows[len(rows)-1].row != wal.LSN(len(rows)) {
			corrupt++
		}
		if s.startOver {
			startedOver++
		}
	}
	return corrupt, startedOver
}

func TestFailoversLoseNoRow(t *testing.T) {
	if corrupt, startedOver := simulate(simulation{}, false); corrupt+startedOver > 0 {
		t.Errorf("safe failovers: %d schedules lost rows, %d started over", corrupt, startedOver)
	}
	if corrupt, startedOver := simulate(simulation{}, true); corrupt > 0 || startedOver == 0 {
		t.Errorf("forced failovers: %d schedules lost rows, %d started over", corrupt, startedOver)
	}
}

func TestSimulationFindsBugs(t *testing.T) {
	if corrupt, _ := simulate(simulation{confirmEarly: true, skipCheck: true}, false); corrupt == 0 {
		t.Error("a direct subscription lost nothing")
	}
	if _, startedOver := simulate(simulation{confirmEarly: true}, false); startedOver == 0 {
		t.Error("an early confirmation went unnoticed")
	}
	if corrupt, _ := simulate(simulation{skipCheck: true}, true); corrupt == 0 {
		t.Error("an unchecked slot lost nothing")
	}
}
