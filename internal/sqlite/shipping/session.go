package shipping

import (
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/commitlog"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	// window bounds what the standby has not confirmed, and so the time for which a ping can wait behind it.
	window = 1 << 20
	// pollPeriod is the time between two looks for commits that have passed no gate.
	pollPeriod = 20 * time.Millisecond
	idlePoll   = time.Second // the same while no database is awake
	// A mark lets the standby drop the records that the bucket has. It costs a listing.
	markBytes  = 8 << 20
	markPeriod = time.Minute
)

// ErrEnded means that the session or the run has ended.
var ErrEnded = errors.New("the session has ended")

// Session ships commits to one commit log. It outlasts a connection. It is safe for concurrent use.
type Session struct {
	sender  *Sender
	standby replica.Standby
	secret  string
	life    context.Context
	end     func()
	sendNow routine.Signal
	waiting atomic.Int32 // commits in await

	reading     context.Context // of the files; ends with the session or with Sender.Stop
	startReader sync.Once

	// Guarded by sender.mu.
	conn      net.Conn
	key       string   // of the process at its other end
	backlog   [][]byte // the records after dropped
	dropped   uint64
	bytes     int    // in backlog
	confirmed uint64 // the end of the last commit that the standby's flush has released
	unmarked  int    // appended since the last mark
	bulk      bulkWindow
	pingDue   bool
	rank      Rank
	rankedAt  failover.Instant // when rank last changed
	told      replica.Standby  // the last confirmed record
	cause     error            // why the session ends
}

// Append sends a record, and returns its sequence number. It waits while the standby is far behind.
func (s *Session) Append(r *commitlog.Record) (sequence uint64, err error) {
	return s.append(r, func() bool { return s.bytes < window })
}

// AppendBehind is Append for the record of a file, which commits overtake.
func (s *Session) AppendBehind(r *commitlog.Record, isSmall bool) (sequence uint64, err error) {
	return s.append(r, func() bool { return s.bulk.admits(s.bytes, isSmall) })
}

// append calls hasRoom under sender.mu.
func (s *Session) append(r *commitlog.Record, hasRoom func() bool) (sequence uint64, err error) {
	appended := s.sender.await(s.reading, func() bool {
		if s.sender.session != s || s.sender.stopped || !hasRoom() {
			return false
		}
		r.Sequence = s.sender.quorum.Append()
		if !s.sender.bypassed.IsZero() {
			r.Bypassed = s.sender.bypassed.UnixNano()
		}
		encoded := r.Encode(s.standby.Log)
		s.backlog, s.bytes, s.unmarked = append(s.backlog, encoded), s.bytes+len(encoded), s.unmarked+len(encoded)
		return true
	})
	if !appended {
		return 0, ErrEnded
	}
	s.sendNow.Send()
	return r.Sequence, nil
}

// Sent returns the sequence number of the last record.
func (s *Session) Sent() (sequence uint64) {
	s.sender.locked(func() { sequence = s.dropped + uint64(len(s.backlog)) })
	return sequence
}

// Redeem returns true once the write with a ticket may continue, and false if it never may. s may be nil.
func (s *Session) Redeem(t Ticket) bool {
	if t.Done != nil {
		defer t.Done()
	}
	return s == nil || t.Sequence == 0 || s.await(t.Sequence)
}

// await returns true once the commit that ends with a record may return, and false if it never may.
// A commit that the standby cannot get waits with failover.Uncovered.
func (s *Session) await(sequence uint64) bool {
	s.waiting.Add(1)
	defer s.waiting.Add(-1)
	released := s.awaitWithin(context.Background(), sequence)
	s.sender.locked(func() {
		if sequence <= s.dropped {
			s.confirmed = max(s.confirmed, sequence)
		}
	})
	return released
}

func (s *Session) awaitWithin(ctx context.Context, sequence uint64) (released bool) {
	s.sender.await(ctx, func() bool {
		released = s.sender.quorum.Released(s.standby.Log, sequence) && !s.sender.stopped
		return released || s.sender.stopped
	})
	return released
}

// Go runs a job until no more records can be appended.
func (s *Session) Go(job func(context.Context)) { s.sender.spawn(func() { job(s.reading) }) }

// HasEnded reports whether no more records can be appended.
func (s *Session) HasEnded() bool { return s.reading.Err() != nil }

// Break ends the session as soon as the bucket allows. The standby then begins another one.
func (s *Session) Break(cause error) {
	s.sender.update(func() {
		if s.sender.session == s && !s.sender.stopped {
			s.cause = cause
			s.sender.quorum.Break()
		}
	})
	s.sender.recordNow.Send()
}

// Unprotect is Sender.Protect for a gap in the gate.
func (s *Session) Unprotect(gap error) { s.sender.Protect(Gate, gap) }

// CountUngated records that a program has committed without waiting. The next record tells the standby.
func (s *Session) CountUngated() {
	s.sender.locked(func() {
		s.sender.ungated++
		s.sender.bypassed = time.Now()
	})
}

// beginReading follows the standby's first answer, which shows that it has a log.
func (s *Session) beginReading() {
	s.startReader.Do(func() { s.sender.spawn(s.readCommits) })
}

func (s *Session) readCommits() {
	source := s.sender.source
	for source.Begin(s) != nil {
		if !wait.Sleep(s.reading, failover.PingPeriod) {
			return
		}
	}
	s.sender.spawn(s.sendMarks)
	for wait.Sleep(s.reading, pollPeriod) {
		if !source.Poll(s) {
			s.sender.pollNow.Await(s.reading, pulse.Next(time.Now(), idlePoll))
		}
	}
}

// sendMarks tells the standby what the bucket has. The first mark joins the log to the bucket's data.
func (s *Session) sendMarks() {
	var marked time.Time
	for pause := time.Duration(0); wait.Sleep(s.reading, pause); {
		var unmarked int
		s.sender.locked(func() { unmarked = s.unmarked })
		pause = failover.PingPeriod
		if unmarked == 0 && !marked.IsZero() {
			pause = pulse.Next(time.Now(), idlePoll)
		}
		if due := marked.IsZero() || unmarked > markBytes || unmarked > 0 && time.Since(marked) > markPeriod; !due {
			continue
		}
		covered, ok := s.sender.source.Settled(s)
		if !ok {
			continue
		}
		uploaded, err := s.sender.Secure(s.reading)
		if err != nil {
			wait.Sleep(s.reading, time.Second)
			continue
		}
		s.sender.locked(func() { s.unmarked -= unmarked })
		mark := commitlog.Record{Header: commitlog.Header{Kind: commitlog.Mark, Covered: covered, Uploaded: uploaded}}
		if _, err := s.Append(&mark); err != nil {
			return
		}
		marked = time.Now()
		s.sender.update(func() {
			s.unmarked -= len(mark.Encode(s.standby.Log))
			if s.sender.session == s {
				s.sender.quorum.Aligned()
			}
		})
	}
}
