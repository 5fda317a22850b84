package shipping

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/commitlog"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
)

// This file has what a Receiver does with the records of a session: it verifies them, stores them and confirms them.

// DisputedLabel names the last log that a standby has kept after a disagreement.
const DisputedLabel = "disputed"

type received struct {
	commitlog.Header
	encoded []byte
}

// answerer sends the answers of one connection.
type answerer struct {
	conn  net.Conn
	rank  func() Rank
	turn  chan struct{} // a lock; a wait for a sync.Mutex would stop the simulator's clock
	state answer
}

func (a *answerer) send(change func(*answer)) {
	a.turn <- struct{}{}
	defer func() { <-a.turn }()
	change(&a.state)
	a.state.Rank = a.rank()
	_ = binary.Write(a.conn, binary.BigEndian, &a.state) // the next read fails too
}

func (r *Receiver) setChecker(c *commitlog.Checker) { r.update(func(*State) { r.checker = c }) }

func (r *Receiver) currentChecker() (c *commitlog.Checker) {
	r.update(func(*State) { c = r.checker })
	return c
}

// receive answers pings at once, so that a slow disk is not taken for a dead host. It returns only a failure of the log.
func (r *Receiver) receive(conn net.Conn, from *bufio.Reader) error {
	answers := &answerer{conn: conn, rank: r.Rank, turn: make(chan struct{}, 1), state: answer{Flushed: r.last}}
	records, id, next, checker := make(chan received, 4096), r.log.ID, r.last+1, r.currentChecker()
	stored := routine.Start(func() error {
		err := r.store(records, checker, answers)
		_ = conn.Close()
		for range records {
			continue
		}
		return err
	})
	_ = conn.SetDeadline(time.Now().Add(deadLink))
	var failure error
	for {
		record, encoded, err := commitlog.Read(from, id)
		if err != nil || record.Kind != commitlog.Ping && record.Sequence != next {
			break
		}
		r.hear(record.Header)
		if record.Kind == commitlog.Ping {
			if record.Reading {
				checker.Ping()
			}
			_ = conn.SetDeadline(time.Now().Add(deadLink))
			answers.send(func(a *answer) { a.Ping = record.Sent })
			continue
		}
		if failure = checker.Add(&record); failure != nil {
			break
		}
		records <- received{record.Header, encoded}
		next++
	}
	_ = conn.Close()
	close(records)
	if err := stored(); err != nil {
		r.closeLog()
		return fmt.Errorf("it cannot write its commit log: %w", err)
	}
	if d, disagrees := errors.AsType[*commitlog.Disagreement](failure); disagrees {
		r.dispute(d)
	}
	return nil
}

func (r *Receiver) hear(h commitlog.Header) {
	r.update(func(s *State) {
		s.Heard = r.Clock()
		if h.Kind == commitlog.Ping {
			s.Named, s.Current, s.Uploaded = h.Named, h.Current, h.Uploaded
		}
		if h.Kind == commitlog.Ping && h.Uploaded.TXID > 0 {
			s.SteadyAt = s.Heard
		}
	})
}

// store appends the records that are waiting, and confirms them with one flush.
func (r *Receiver) store(records <-chan received, checker *commitlog.Checker, answers *answerer) error {
	for unflushed := false; ; {
		var record received
		var open bool
		select {
		case record, open = <-records:
		case <-r.trimNow:
			r.log.Trim(checker.Unneeded())
			continue
		}
		if !open {
			return nil
		}
		if err := r.log.Append(record.Header, record.encoded); err != nil {
			return err
		}
		r.last, unflushed = record.Sequence, unflushed || !record.IsPart()
		if len(records) > 0 {
			continue
		}
		if unflushed {
			if err := r.log.Flush(); err != nil {
				return err
			}
		}
		unflushed = false
		answers.send(func(a *answer) { a.Flushed = record.Sequence })
	}
}

// Compare is commitlog.Checker.Compare for the log of the session, if there is one. After a Disagreement, the standby
// confirms nothing more to that log, and tells the primary.
func (r *Receiver) Compare(ctx context.Context, at replica.Position, uploads map[string]commitlog.Upload) error {
	checker := r.currentChecker()
	if checker == nil {
		return nil
	}
	err := checker.Compare(at, uploads)
	d, disagrees := errors.AsType[*commitlog.Disagreement](err)
	if !disagrees {
		r.trimNow.Send()
		return err
	}
	if r.stop != nil {
		defer r.Start(ctx)
	}
	r.Fence()
	if r.currentChecker() == checker { // otherwise the next log has begun meanwhile, and only the primary needs to know
		r.dispute(d)
	} else {
		r.update(func(s *State) { s.Dispute = d })
	}
	return nil
}

// dispute ends the log with a record of the disagreement, so that no later process and no other host trusts it.
func (r *Receiver) dispute(d *commitlog.Disagreement) {
	r.update(func(s *State) { s.Dispute, s.Current = d, false })
	record := d.Record(r.last + 1)
	if r.log.Append(record.Header, record.Encode(r.log.ID)) == nil {
		_ = r.log.Flush() // otherwise a promotion verifies the log again
	}
	r.closeLog()
}
