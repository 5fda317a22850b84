//go:build linux

package relay

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// Offsets in a CopyData message, from its type byte. See "Streaming Replication Protocol" and
// "Logical Replication Message Formats" in PostgreSQL's manual.
const (
	headerSize = 5
	kindAt     = headerSize // 'w' data, 'k' keepalive, 'r' status update

	changeKindAt = kindAt + 25 // 'B' begins a transaction
	commitLSNAt  = changeKindAt + 1
	beginSize    = commitLSNAt + 8

	keepaliveSize = kindAt + 18 // the last byte requests a reply

	writeLSNAt = kindAt + 1
	flushLSNAt = writeLSNAt + 8
	applyLSNAt = flushLSNAt + 8
	statusSize = applyLSNAt + 17

	bufferSize = 64 << 10
	// pingInterval is how often a busy or held worker is asked for its position.
	pingInterval = 250 * time.Millisecond
)

// serve relays one connection. It returns nil for one that ended without streaming, such as that
// of CREATE SUBSCRIPTION.
func (r *Relay) serve(ctx context.Context, worker net.Conn, pid int) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { _ = worker.Close() })
	source, err := r.login(ctx, worker)
	if err != nil {
		return err
	}
	context.AfterFunc(ctx, func() { _ = source.Close() })

	s := &stream{relay: r, worker: newPipe(source, worker), source: newPipe(worker, source)}
	fromWorker := make(chan error, 1)
	go func() {
		fromWorker <- s.copyFromWorker()
		cancel()
	}()
	sourceErr := s.copyFromSource(ctx)
	_, writeFailed := errors.AsType[*writeError](sourceErr)
	workerEnded := ctx.Err() != nil || writeFailed
	cancel()
	workerErr := <-fromWorker
	if s.streaming {
		r.update(func() { r.streams-- })
	}
	if _, ok := errors.AsType[*writeError](workerErr); ok {
		workerEnded, sourceErr = false, workerErr
	}
	switch {
	case s.sourceError != nil:
		return s.sourceError
	case !workerEnded || s.copyDone:
		return fmt.Errorf("the source closed the replication connection: %w", sourceErr)
	case s.streaming:
		return &WorkerError{pid}
	}
	return nil
}

// login answers the worker's startup message with the parameters of a new source connection.
func (r *Relay) login(ctx context.Context, worker net.Conn) (net.Conn, error) {
	backend := pgproto3.NewBackend(worker, worker)
	message, err := backend.ReceiveStartupMessage()
	startup, ok := message.(*pgproto3.StartupMessage)
	if !ok {
		return nil, errors.Join(errors.New("the subscription sent no startup message"), err)
	}
	if err := r.awaitRetry(ctx); err != nil {
		return nil, err
	}
	conn, err := r.o.Dial(ctx, startup.Parameters["client_encoding"])
	if err != nil {
		backend.Send(&pgproto3.ErrorResponse{Severity: "FATAL", Code: "08006", Message: err.Error()})
		_ = backend.Flush()
		return nil, err
	}
	var source *pgconn.HijackedConn
	if err = conn.SyncConn(ctx); err == nil {
		source, err = conn.Hijack()
	}
	if err != nil {
		return nil, errors.Join(err, conn.Close(ctx))
	}
	backend.Send(&pgproto3.AuthenticationOk{})
	for name, value := range source.ParameterStatuses {
		backend.Send(&pgproto3.ParameterStatus{Name: name, Value: value})
	}
	backend.Send(&pgproto3.BackendKeyData{SecretKey: make([]byte, 4)})
	backend.Send(&pgproto3.ReadyForQuery{TxStatus: 'I'})
	_ = backend.Flush() // the next read reports a worker that is gone
	return source.Conn, nil
}

// stream is one relayed connection. Only copyFromSource writes its fields.
type stream struct {
	relay          *Relay
	worker, source *pipe // named after the receiver

	streaming   bool
	copyDone    bool
	sourceError error
	pinged      time.Time
}

func (s *stream) copyFromWorker() error {
	for {
		head, size, err := s.source.peek(statusSize)
		if err != nil {
			return err
		}
		if head[0] == 'd' && len(head) == statusSize && head[kindAt] == 'r' {
			flushed := s.relay.feedback(lsnAt(head, writeLSNAt))
			binary.BigEndian.PutUint64(head[flushLSNAt:], uint64(flushed))
			binary.BigEndian.PutUint64(head[applyLSNAt:], uint64(flushed))
		}
		if head[0] == 'X' { // forwarding it would make the source seem to hang up first
			return io.EOF
		}
		if err := s.source.forward(size); err != nil {
			return err
		}
	}
}

func (s *stream) copyFromSource(ctx context.Context) error {
	for {
		head, size, err := s.worker.peek(beginSize)
		if err != nil {
			return err
		}
		switch kind := head[0]; {
		case kind == 'W' && !s.streaming:
			s.streaming = true
			s.relay.update(func() { s.relay.streams++ })
		case kind == 'c' || kind == 'C' && s.streaming:
			s.copyDone = true
		case kind == 'E':
			var e pgproto3.ErrorResponse
			if whole, _, err := s.worker.peek(bufferSize); err == nil && e.Decode(whole[headerSize:]) == nil {
				s.sourceError = fmt.Errorf("the source ended replication: %w", pgconn.ErrorResponseToPgError(&e))
			}
		case kind == 'd' && len(head) == keepaliveSize && head[kindAt] == 'k':
			head[keepaliveSize-1] = 1
		case kind == 'd' && len(head) == beginSize && head[kindAt] == 'w' && head[changeKindAt] == 'B':
			if err := s.awaitAdmission(ctx, lsnAt(head, commitLSNAt)); err != nil {
				return err
			}
		}
		if err := s.worker.forward(size); err != nil {
			return err
		}
	}
}

// awaitAdmission blocks before a transaction that is beyond the limit. Transactions arrive in commit
// order, so the worker then has all before the limit, and a keepalive tells it so.
func (s *stream) awaitAdmission(ctx context.Context, commit wal.LSN) error {
	for announced := wal.LSN(0); ; {
		ok, limit, changed := s.relay.admit(commit)
		if ok {
			limit = 0
		}
		if limit > announced || time.Since(s.pinged) >= pingInterval {
			s.pinged, announced = time.Now(), limit
			if err := s.worker.send(keepalive(limit, s.pinged)); err != nil {
				return err
			}
		}
		if ok {
			return nil
		}
		if err := s.worker.send(nil); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-changed:
		case <-time.After(pingInterval):
		}
	}
}

func lsnAt(b []byte, at int) wal.LSN { return wal.LSN(binary.BigEndian.Uint64(b[at:])) }

func keepalive(end wal.LSN, now time.Time) []byte {
	const postgresEpoch = 946684800 * 1e6 // 2000-01-01 in microseconds
	b := binary.BigEndian.AppendUint32([]byte{'d'}, keepaliveSize-1)
	b = binary.BigEndian.AppendUint64(append(b, 'k'), uint64(end))
	return append(binary.BigEndian.AppendUint64(b, uint64(now.UnixMicro()-postgresEpoch)), 1)
}

// pipe copies protocol messages of any size in constant memory.
type pipe struct {
	in  *bufio.Reader
	out *bufio.Writer
}

// writeError means that a pipe's receiver is gone.
type writeError struct{ error }

type receiver struct{ io.Writer }

func (r receiver) Write(p []byte) (int, error) {
	n, err := r.Writer.Write(p)
	if err != nil {
		return n, &writeError{err}
	}
	return n, nil
}

// flushingReader empties the output buffer before it may block.
type flushingReader struct {
	io.Reader
	out *bufio.Writer
}

func (r flushingReader) Read(p []byte) (int, error) {
	if err := r.out.Flush(); err != nil {
		return 0, err
	}
	return r.Reader.Read(p)
}

func newPipe(from io.Reader, to io.Writer) *pipe {
	out := bufio.NewWriterSize(receiver{to}, bufferSize)
	return &pipe{in: bufio.NewReaderSize(flushingReader{from, out}, bufferSize), out: out}
}

// peek returns the next message's size and up to limit of its bytes. Changes to them are forwarded.
func (p *pipe) peek(limit int) (head []byte, size int, err error) {
	if head, err = p.in.Peek(headerSize); err != nil {
		return nil, 0, err
	}
	if size = 1 + int(int32(binary.BigEndian.Uint32(head[1:]))); size < headerSize {
		return nil, 0, errors.New("invalid message length")
	}
	head, err = p.in.Peek(min(size, limit))
	return head, size, err
}

func (p *pipe) forward(size int) error {
	for size > 0 {
		chunk, err := p.in.Peek(min(size, bufferSize))
		if err != nil {
			return err
		}
		if _, err := p.out.Write(chunk); err != nil {
			return err
		}
		n, _ := p.in.Discard(len(chunk))
		size -= n
	}
	return nil
}

// send writes message and everything buffered.
func (p *pipe) send(message []byte) error {
	_, _ = p.out.Write(message) // Flush returns the error
	return p.out.Flush()
}
