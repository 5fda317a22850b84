//go:build linux

package relay

import (
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"net"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

func copyData(parts ...[]byte) []byte {
	b, _ := (&pgproto3.CopyData{Data: bytes.Join(parts, nil)}).Encode(nil)
	return b
}

func lsnBytes(lsn wal.LSN) []byte { return binary.BigEndian.AppendUint64(nil, uint64(lsn)) }

func begin(commit wal.LSN) []byte {
	return copyData([]byte("w"), make([]byte, 24), []byte("B"), lsnBytes(commit), make([]byte, 12))
}

func status(write, flush wal.LSN) []byte {
	return copyData([]byte("r"), lsnBytes(write), lsnBytes(flush), lsnBytes(flush), make([]byte, 9))
}

func TestSourceHearsOnlyTheDurablePosition(t *testing.T) {
	var out bytes.Buffer
	r := New(Options{Durable: 10})
	s := stream{relay: r, source: newPipe(bytes.NewReader(status(50, 40)), &out)}
	_ = s.copyFromWorker()
	if want := status(50, 10); !bytes.Equal(out.Bytes(), want) || r.Status().Applied != 50 {
		t.Errorf("sent %x, want %x; status %+v", out.Bytes(), want, r.Status())
	}
}

func TestLimitHoldsBackTransactions(t *testing.T) {
	relayEnd, workerEnd := net.Pipe()
	r := New(Options{})
	r.Limit(20)
	large := copyData([]byte("w"), make([]byte, 24), []byte("I"), make([]byte, 3*bufferSize))
	s := stream{relay: r, worker: newPipe(bytes.NewReader(bytes.Join([][]byte{begin(19), large, begin(20)}, nil)), relayEnd)}
	go func() {
		_ = s.copyFromSource(t.Context())
		_ = relayEnd.Close()
	}()
	worker := pgproto3.NewFrontend(workerEnd, io.Discard)
	var data []byte
	released := false
	for message, err := worker.Receive(); err == nil; message, err = worker.Receive() {
		if m := message.(*pgproto3.CopyData).Data; m[0] != 'k' {
			data = append(data, copyData(m)...)
		} else if lsnAt(m, 1) == 20 && !released {
			if !bytes.Equal(data, append(begin(19), large...)) {
				t.Errorf("at the limit, the worker has %d bytes", len(data))
			}
			released = true
			r.Release()
		}
	}
	if !released || !bytes.HasSuffix(data, begin(20)) {
		t.Errorf("the limit was announced: %t; the worker has %d bytes", released, len(data))
	}
}

func FuzzStream(f *testing.F) {
	f.Add(begin(1))
	f.Add(status(2, 1))
	f.Add(keepalive(1, time.Time{}))
	f.Add([]byte("E\x00\x00\x00\x05\x00d\xff\xff\xff\xff"))
	f.Fuzz(func(t *testing.T, input []byte) {
		s := stream{relay: New(Options{}), worker: newPipe(bytes.NewReader(input), io.Discard), source: newPipe(bytes.NewReader(input), io.Discard)}
		if s.copyFromSource(context.Background()) == nil || s.copyFromWorker() == nil {
			t.Error("the end of the input was not reported")
		}
	})
}
