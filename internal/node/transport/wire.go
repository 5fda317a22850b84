package transport

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"reflect"
	"sync/atomic"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// maxMessage bounds what a peer can make us hold.
const maxMessage = 16 << 20

// envelope is a message on its way: a JSON object after its length in four bytes,
// big endian.
type envelope struct {
	Kind string          `json:"kind"`
	Body json.RawMessage `json:"body"`
}

// kinds makes an empty message of each kind that travels.
var kinds = map[string]func() cluster.Message{
	"heartbeat":  func() cluster.Message { return &cluster.Heartbeat{} },
	"recruit":    func() cluster.Message { return &cluster.Recruit{} },
	"report":     func() cluster.Message { return &cluster.Report{} },
	"catch-up":   func() cluster.Message { return &cluster.CatchUp{} },
	"handover":   func() cluster.Message { return &cluster.Handover{} },
	"ask":        func() cluster.Message { return &cluster.Ask{} },
	"hello":      func() cluster.Message { return &cluster.Hello{} },
	"remember":   func() cluster.Message { return &cluster.Remember{} },
	"join-voter": func() cluster.Message { return &cluster.JoinVoter{} },
}

func kindOf(m cluster.Message) string {
	switch m.(type) {
	case cluster.Heartbeat:
		return "heartbeat"
	case cluster.Recruit:
		return "recruit"
	case cluster.Report:
		return "report"
	case cluster.CatchUp:
		return "catch-up"
	case cluster.Handover:
		return "handover"
	case cluster.Ask:
		return "ask"
	case cluster.Hello:
		return "hello"
	case cluster.Remember:
		return "remember"
	case cluster.JoinVoter:
		return "join-voter"
	}
	return ""
}

// value takes the pointer off that decoding needs.
func value(m cluster.Message) cluster.Message {
	switch x := m.(type) {
	case *cluster.Heartbeat:
		return *x
	case *cluster.Recruit:
		return *x
	case *cluster.Report:
		return *x
	case *cluster.CatchUp:
		return *x
	case *cluster.Handover:
		return *x
	case *cluster.Ask:
		return *x
	case *cluster.Hello:
		return *x
	case *cluster.Remember:
		return *x
	case *cluster.JoinVoter:
		return *x
	}
	return m
}

// encode frames one message.
func encode(m cluster.Message) ([]byte, error) {
	kind := kindOf(m)
	if kind == "" {
		return nil, fmt.Errorf("unsupported message type %T", m)
	}
	body, err := json.Marshal(m)
	if err != nil {
		return nil, fmt.Errorf("encode a message: %w", err)
	}
	b, err := json.Marshal(envelope{kind, body})
	if err != nil {
		return nil, fmt.Errorf("encode a message: %w", err)
	}
	if len(b) > maxMessage {
		return nil, fmt.Errorf("a %s of %d bytes is too long", kind, len(b))
	}
	return append(binary.BigEndian.AppendUint32(nil, uint32(len(b))), b...), nil
}

// encoder frames messages. An agent sends each heartbeat to all peers, and at rest the same one
// several times, so the last frame is kept. Nothing in a message is ever changed in place.
type encoder struct {
	last atomic.Pointer[encoded]
}

type encoded struct {
	message cluster.Message
	frame   []byte
}

// encode returns a frame that must not be modified.
func (e *encoder) encode(m cluster.Message) ([]byte, error) {
	if last := e.last.Load(); last != nil && reflect.DeepEqual(last.message, m) {
		return last.frame, nil
	}
	b, err := encode(m)
	if _, repeats := m.(cluster.Heartbeat); repeats && err == nil {
		e.last.Store(&encoded{m, b})
	}
	return b, err
}

// Handshake is the first thing that an agent says on a connection for messages.
type Handshake struct {
	ProcessID uint64 `json:"life"`  // of the agent
	Since     int64  `json:"since"` // when that process began, in nanoseconds since 1970 by its clock

	Format int   `json:"format,omitempty"` // the highest format of the cluster state that it supports
	Born   int64 `json:"born,omitempty"`   // its cluster's lineage, if it knew that when it started

	Joins cluster.Membership `json:"joins,omitzero"` // see Membership.JoinsOnly; as of its start

	CallsBack bool `json:"calls_back,omitempty"` // see callback.go
}

const handshakeKind = "introduction"

func (i Handshake) encode() ([]byte, error) {
	body, err := json.Marshal(i)
	if err != nil {
		return nil, err
	}
	b, err := json.Marshal(envelope{handshakeKind, body})
	return append(binary.BigEndian.AppendUint32(nil, uint32(len(b))), b...), err
}

func decodeHandshake(r io.Reader) (i Handshake, err error) {
	e, err := open(r)
	if err == nil && e.Kind != handshakeKind {
		err = fmt.Errorf("expected a handshake, got %s", e.Kind)
	}
	if err == nil {
		err = json.Unmarshal(e.Body, &i)
	}
	return i, err
}

// open reads one envelope.
func open(r io.Reader) (e envelope, err error) {
	b, err := frame(r)
	if err != nil {
		return e, err
	}
	if err := json.Unmarshal(b, &e); err != nil {
		return e, fmt.Errorf("read a message: %w", err)
	}
	return e, nil
}

// frame reads the bytes of one envelope; io.EOF at the end between two.
func frame(r io.Reader) ([]byte, error) {
	var head [4]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return nil, err
	}
	n := binary.BigEndian.Uint32(head[:])
	if n == 0 || n > maxMessage {
		return nil, fmt.Errorf("message of %d bytes exceeds the limit of %d", n, maxMessage)
	}
	b := make([]byte, n)
	if _, err := io.ReadFull(r, b); err != nil {
		return nil, fmt.Errorf("read a message: %w", err)
	}
	return b, nil
}

// decoder reads the messages of one peer. At rest it says the same again and again,
// and that is decoded once: nothing in a message is ever changed in place.
type decoder struct {
	r    io.Reader
	last []byte
	was  cluster.Message
}

func (d *decoder) next() (cluster.Message, error) {
	b, err := frame(d.r)
	if err != nil {
		return nil, err
	}
	if d.was == nil || !bytes.Equal(b, d.last) {
		if d.was, err = decode(b); err != nil {
			return nil, err
		}
		d.last = b
	}
	return d.was, nil
}

// errUnknownKind is what a newer version may say: it is passed over.
var errUnknownKind = errors.New("unknown message kind")

// decode makes a message of one envelope.
func decode(b []byte) (cluster.Message, error) {
	var e envelope
	if err := json.Unmarshal(b, &e); err != nil {
		return nil, fmt.Errorf("read a message: %w", err)
	}
	mk := kinds[e.Kind]
	if mk == nil {
		return nil, fmt.Errorf("%w %q", errUnknownKind, e.Kind)
	}
	m := mk()
	if err := json.Unmarshal(e.Body, m); err != nil {
		return nil, fmt.Errorf("read a %s: %w", e.Kind, err)
	}
	return value(m), nil
}

// MessageKinds returns an empty message of each kind, by its name on the wire.
func MessageKinds() map[string]cluster.Message {
	all := map[string]cluster.Message{}
	for kind, empty := range kinds {
		all[kind] = empty()
	}
	return all
}
