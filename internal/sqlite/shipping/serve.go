package shipping

import (
	"bufio"
	"context"
	"crypto/rand"
	"crypto/subtle"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/commitlog"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
)

// rankPatience is how long the standby may be worth less than another before that one replaces it.
const rankPatience = 3 * time.Second

// Serve answers a connection whose other end has proved that it has key. The caller closes it afterwards.
func (s *Sender) Serve(conn net.Conn, key string) {
	var life context.Context
	s.locked(func() { life = s.life })
	if life == nil || life.Err() != nil {
		return
	}
	defer context.AfterFunc(life, func() { _ = conn.Close() })()
	_ = conn.SetDeadline(time.Now().Add(greetingLimit))
	from := bufio.NewReader(conn)
	h, err := readLine[hello](from)
	w := welcome{Version: wireVersion}
	if h.Probe { // the answer is the same in every version
		w.Version = h.Version
	}
	var session *Session
	var host string
	var resumes bool
	s.locked(func() { resumes = s.session.isResumedBy(h) })
	wantsSession := !h.Probe && (resumes || h.Rank > CannotReceive || h.Dispute != nil)
	if err == nil && wantsSession && !resumes {
		host, err = s.authenticate(life, h.Node, key)
	}
	if err == nil && wantsSession {
		err = s.Accept(life)
	}
	if err != nil {
		w.Refused = err.Error()
	} else if wantsSession && s.settleDispute(h) && (resumes || h.Rank > CannotReceive) {
		s.update(func() {
			if !resumes || s.session.isResumedBy(h) { // the secret proves nothing once its session has ended
				session = s.greet(conn, h, host, key, &w)
			}
		})
		s.recordNow.Send()
	}
	_ = sendLine(conn, w) // the session notices a failure
	_ = conn.SetDeadline(time.Time{})
	if session != nil {
		session.serve(conn, from, h)
	}
}

// settleDispute gives up a standby that cannot trust its log, and has the bucket's data replaced, because either
// may be wrong. It reports whether that is done, so that the standby may begin another log.
func (s *Sender) settleDispute(h hello) bool {
	if h.Dispute == nil {
		return true
	}
	var epoch uint64
	var known bool
	s.locked(func() { epoch, known = s.disputed[h.Log] })
	if known {
		return s.Epoch() > epoch
	}
	epoch = s.Replace(h.Dispute) // first, so that no other standby becomes current on that data
	s.update(func() {
		s.disputed[h.Log] = epoch
		if s.session != nil {
			s.session.cause = h.Dispute
			s.quorum.Break()
		}
	})
	s.recordNow.Send()
	return false
}

// authenticate returns the name of a standby whose report in the bucket has this key.
// It remembers the key, because a spare asks every second.
func (s *Sender) authenticate(ctx context.Context, node, key string) (host string, err error) {
	var known bool
	s.locked(func() { host, known = s.keys[node+" "+key] })
	if known {
		return host, nil
	}
	ctx, cancel := context.WithTimeout(ctx, replica.RequestTimeout)
	defer cancel()
	select {
	case s.lookups <- struct{}{}: // a stranger must not be able to flood the bucket
		time.AfterFunc(failover.PingPeriod, func() { <-s.lookups })
	case <-ctx.Done():
		return "", errors.New("too many hosts are connecting")
	}
	var reports []replica.Report
	if replica.ValidNode(node) {
		reports, err = s.Replica.Reports(ctx, []string{node})
	}
	if err != nil {
		return "", errors.New("it cannot read this host's report in the bucket")
	}
	if len(reports) == 0 || reports[0].Key != key {
		return "", errors.New("the bucket has no report with this host's key, which needs write access")
	}
	s.locked(func() { s.keys[node+" "+key] = reports[0].Host })
	return reports[0].Host, nil
}

// isResumedBy reports whether a greeting has the session's secret. s may be nil.
func (s *Session) isResumedBy(h hello) bool {
	return s != nil && subtle.ConstantTimeCompare([]byte(h.Secret), []byte(s.secret)) == 1
}

// greet returns the session that the connection carries, if any, and fills in the welcome. The caller holds s.mu.
func (s *Sender) greet(conn net.Conn, h hello, host, key string, w *welcome) *Session {
	session, now := s.session, s.Clock()
	switch {
	case s.source == nil:
		w.Spare = "the primary runs without --exec, so it streams no commits"
		return nil
	case s.stopped, session == nil && h.Rank < s.wanted.rank && now < s.wanted.until:
		return nil
	case session == nil:
		session = s.join(replica.Standby{Host: host, Node: h.Node, Log: rand.Text()})
	case session.standby.Node != h.Node:
		w.Spare = fmt.Sprintf("it is a spare, because commits wait for %s", session.standby.Host)
		if h.Rank > session.rank && now-session.rankedAt > rankPatience && s.quorum.HasBucketLease(now) {
			s.wanted, session.cause = vacancy{h.Rank, now + rankPatience}, fmt.Errorf("%s is better able to take over", host)
			s.quorum.Break()
		}
		return nil
	case key != session.key && !s.quorum.GivingUp():
		w.Twin = true
		return nil
	case !session.isResumedBy(h) || h.Last < session.dropped:
		session.cause = errors.New("it has restarted")
		s.quorum.Break()
		return nil
	}
	if session.conn != nil {
		_ = session.conn.Close()
	}
	session.conn, session.key, session.pingDue = conn, key, true
	w.Log, w.Secret = session.standby.Log, session.secret
	return session
}

// join begins a session. The caller holds s.mu.
func (s *Sender) join(standby replica.Standby) *Session {
	s.quorum.Join(standby)
	s.session = &Session{sender: s, standby: standby, secret: rand.Text(), sendNow: routine.NewSignal(), rankedAt: s.Clock(), bulk: bulkWindow{bytes: firstBulk}}
	life, end := context.WithCancel(s.life)
	reading, endReading := context.WithCancel(s.admitting)
	s.session.life, s.session.reading = life, reading
	s.session.end = func() {
		endReading()
		end()
	}
	return s.session
}

// serve carries the session until the connection or the session ends.
func (s *Session) serve(conn net.Conn, from *bufio.Reader, h hello) {
	sender := s.sender
	defer context.AfterFunc(s.life, func() { _ = conn.Close() })()
	var last uint64
	if h.Log == s.standby.Log {
		last = h.Last
	}
	stopWriting := routine.Background(s.life, func(ctx context.Context) { s.write(ctx, conn, last) })
	for a := (answer{}); binary.Read(from, binary.BigEndian, &a) == nil; {
		sender.update(func() { s.answered(a) })
		s.beginReading()
	}
	_ = conn.Close()
	stopWriting()
	sender.update(func() {
		if sender.session == s && s.conn == conn {
			sender.quorum.Disconnected()
		}
	})
	sender.recordNow.Send()
}

// answered records an answer. The caller holds sender.mu.
func (s *Session) answered(a answer) {
	if s.sender.session != s {
		return
	}
	q := &s.sender.quorum
	q.Answered(a.Flushed, min(failover.Instant(a.Ping), s.sender.Clock()))
	s.bulk.answered(failover.Instant(a.Ping), s.sender.Clock())
	for ; s.dropped < q.Flushed(); s.dropped++ {
		s.bytes -= len(s.backlog[0])
		s.backlog[0], s.backlog = nil, s.backlog[1:]
	}
	if a.Rank != s.rank {
		s.rank, s.rankedAt = a.Rank, s.sender.Clock()
	}
}

// write sends the records after last, and the pings.
func (s *Session) write(ctx context.Context, conn net.Conn, last uint64) {
	defer func() { _ = conn.Close() }()
	for {
		var parts [][]byte
		s.sender.locked(func() {
			if s.pingDue {
				ping := commitlog.Record{Header: commitlog.Header{Kind: commitlog.Ping, Sent: int64(s.sender.Clock()), Current: s.told.Current, Named: s.told.Log != ""}}
				ping.Uploaded, ping.Reading = s.sender.steady, !s.sender.stopped && !s.sender.quorum.GivingUp()
				parts, s.pingDue = append(parts, ping.Encode(s.standby.Log)), false
			}
			first := min(max(last, s.dropped)-s.dropped, uint64(len(s.backlog)))
			parts, last = append(parts, s.backlog[first:]...), s.dropped+uint64(len(s.backlog))
		})
		if len(parts) > 1 {
			parts[0] = slices.Concat(parts...)
		}
		if len(parts) > 0 {
			if _, err := conn.Write(parts[0]); err != nil {
				return
			}
		}
		select {
		case <-s.sendNow:
		case <-ctx.Done():
			return
		}
	}
}
