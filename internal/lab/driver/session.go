package driver

import (
	"encoding/binary"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/driver/frame"
	"github.com/holdfast-db/holdfast/internal/lab/history"
)

// codeSwitched marks a write that was given up because another target is writable.
const codeSwitched = "switched"

// session times a Client's calls, and lets the finder see and end one that is in flight.
type session struct {
	client   Client
	target   int
	gen      uint64 // of the finder when it was handed out
	now      func() time.Duration
	inFlight atomic.Int64 // when the call in flight began; 0 for none
	switched atomic.Bool
}

// result of an attempt.
type result struct {
	outcome history.Outcome
	code    string
	latency time.Duration
	usable  bool // the session is
}

func (s *session) insert(row *Row, timeout time.Duration) result {
	if s.switched.Load() {
		return result{outcome: history.Refused, code: codeSwitched}
	}
	begun := s.now()
	s.inFlight.Store(int64(begun))
	defer s.inFlight.Store(0)
	r := s.client.Write(row, timeout)
	if r.Outcome == history.Unknown && !r.Usable && s.switched.Load() {
		r.Code = codeSwitched
	}
	return result{outcome: r.Outcome, code: r.Code, usable: r.Usable, latency: s.now() - begun}
}

// readResult is what came of one read.
type readResult struct {
	answer  uint8 // frame.Fresh, Stale or Failed
	latency time.Duration
	code    string // of a failure
	usable  bool   // the session is
}

// read looks up an acknowledged write. If it is missing, the read is stale.
func (s *session) read(id uint64, timeout time.Duration) readResult {
	begun := s.now()
	s.inFlight.Store(int64(begun))
	defer s.inFlight.Store(0)
	found, err := s.client.Read(id, timeout)
	r := readResult{answer: frame.Stale, latency: s.now() - begun, usable: err == nil}
	if err != nil {
		r.answer, r.code = frame.Failed, ErrorCode(err)
	} else if found {
		r.answer = frame.Fresh
	}
	return r
}

// interrupt ends a write in flight, and every later one, at once.
func (s *session) interrupt() {
	s.switched.Store(true)
	s.close()
}

func (s *session) close() { s.client.Close() }

// fill makes the payload of a write: the same for the same seed and id.
func fill(b []byte, seed, id uint64) {
	x := seed ^ id*0x9e3779b97f4a7c15
	var word [8]byte
	for i := 0; i < len(b); i += 8 {
		x += 0x9e3779b97f4a7c15
		z := (x ^ x>>30) * 0xbf58476d1ce4e5b9
		z = (z ^ z>>27) * 0x94d049bb133111eb
		binary.LittleEndian.PutUint64(word[:], z^z>>31)
		copy(b[i:], word[:])
	}
}

// turns says which of a writer's turns are for reads: a share of them, evenly.
type turns struct{ share, due float64 }

func (t *turns) read() bool {
	t.due += t.share
	if t.due < 1 {
		return false
	}
	t.due--
	return true
}
