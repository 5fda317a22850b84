package sqlite

import (
	"bytes"
	"context"
	"encoding/binary"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/superfly/ltx"

	"github.com/holdfast-db/holdfast/internal/sqlite/child"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/litestream"
	"github.com/holdfast-db/holdfast/internal/sqlite/primary"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

const simPageSize = 4096

// realWriter is the shipped writer with a Litestream that lives in the simulator. That never checkpoints or compacts.
type realWriter struct {
	primary.Writer
	p *primary.Primary
	b *boot

	litestream *atomic.Int32 // 1 while it runs
}

func (w realWriter) Replicate(ctx context.Context, m *primary.Monitor) {
	w.b.do(func() { w.b.monitor = m })
	w.Writer.Replicate(ctx, m)
}

func (w realWriter) StartLitestream() (*child.Process, error) {
	w.litestream.Store(1)
	return child.NewProcess(-1, func() { w.litestream.Store(0) }, nil), nil
}

// SyncLitestream stages the new commits, and uploads every staged file that the epoch lacks.
func (w realWriter) SyncLitestream(ctx context.Context, _ bool) (uint64, error) {
	m := monitorOf(w.p)
	if w.litestream.Load() == 0 {
		return 0, litestream.ErrNoAnswer
	}
	last, err := w.stage(m.Epoch.Number)
	for txid := m.Position() + 1; err == nil && txid <= last; txid++ {
		var file []byte
		if file, err = os.ReadFile(w.p.Dir.StagedFile(m.Epoch.Number, txid)); err == nil {
			request, cancel := context.WithTimeout(ctx, replica.RequestTimeout)
			err = w.p.Replica.Put(request, w.p.Replica.Increment(replica.Position{Epoch: m.Epoch.Number, TXID: txid}).Key, bytes.NewReader(file))
			cancel()
		}
	}
	if err != nil {
		return 0, err
	}
	return last, nil
}

// stage writes a snapshot, or the WAL's frames since the last staged file. It returns the last TXID.
func (w realWriter) stage(epoch uint64) (uint64, error) {
	last := w.p.Dir.LastStaged(epoch)
	from := dbfile.PositionOf(last)
	to, err := w.p.DB.WAL()
	if err != nil || from == to {
		return uint64(last.MaxTXID), err
	}
	const frameSize = simPageSize + 24
	pages, size := map[uint32][]byte{}, last.Commit
	if last.MaxTXID == 0 {
		file, err := os.ReadFile(w.p.Path)
		if err != nil {
			return 0, err
		}
		for page := range slices.Chunk(file, simPageSize) {
			size++
			pages[size] = page
		}
	}
	if from.Salt != to.Salt {
		from.Frames = 0
	}
	wal, err := os.Open(w.p.Path + "-wal")
	if err != nil {
		return 0, err
	}
	defer wal.Close()
	frames := make([]byte, (to.Frames-from.Frames)*frameSize)
	if _, err := wal.ReadAt(frames, 32+from.Frames*frameSize); err != nil {
		return 0, err
	}
	for frame := range slices.Chunk(frames, frameSize) {
		pages[binary.BigEndian.Uint32(frame)], size = frame[24:], binary.BigEndian.Uint32(frame[4:])
	}
	txid := last.MaxTXID + 1
	return uint64(txid), writeLTX(w.p.Dir.StagedFile(epoch, uint64(txid)), pages, ltx.Header{
		Version: ltx.Version, Flags: ltx.HeaderFlagNoChecksum, PageSize: simPageSize, Commit: size, MinTXID: txid, MaxTXID: txid, Timestamp: time.Now().UnixMilli(),
		WALOffset: 32 + from.Frames*frameSize, WALSize: int64(len(frames)), WALSalt1: uint32(to.Salt >> 32), WALSalt2: uint32(to.Salt),
	})
}

func writeLTX(path string, pages map[uint32][]byte, h ltx.Header) error {
	var file bytes.Buffer
	enc, err := ltx.NewEncoder(&file)
	if err != nil {
		return err
	}
	if err := enc.EncodeHeader(h); err != nil {
		return err
	}
	for _, number := range slices.Sorted(maps.Keys(pages)) {
		if err := enc.EncodePage(ltx.PageHeader{Pgno: number}, pages[number]); err != nil {
			return err
		}
	}
	if err := enc.Close(); err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return os.WriteFile(path, file.Bytes(), 0o600)
}
