package sqlite

import (
	"bytes"
	"context"
	"encoding/binary"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/superfly/ltx"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/litestream"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
)

const simPageSize = 4096

// simLitestream is a Litestream that lives in the simulator. It never checkpoints or compacts.
type simLitestream struct {
	replica *replica.Replica

	mu        sync.Mutex
	instances []*simInstance
}

type simInstance struct {
	litestream.Spec
	replica  *replica.Replica
	ctx      context.Context // ends with Close
	end      func()
	busy     routine.Lock
	uploaded uint64 // 0 until it has asked the bucket
}

func (l *simLitestream) Open(spec litestream.Spec) (litestream.Instance, error) {
	i := &simInstance{Spec: spec, replica: l.replica, busy: routine.NewLock()}
	if spec.Stream > 0 {
		i.replica = l.replica.Streams(spec.Epoch)
	}
	i.ctx, i.end = context.WithCancel(context.Background())
	l.mu.Lock()
	defer l.mu.Unlock()
	l.instances = append(l.instances, i)
	return i, nil
}

func (l *simLitestream) Stop(time.Duration) {
	l.mu.Lock()
	all := l.instances
	l.mu.Unlock()
	for _, i := range all {
		i.Close()
	}
}

func (i *simInstance) Done() <-chan struct{} { return nil }
func (i *simInstance) PID() int              { return -1 }

func (i *simInstance) Close() {
	i.end()
	i.busy.Lock()
	defer i.busy.Unlock()
}

func (i *simInstance) stagedFile(txid uint64) string {
	return filepath.Join(i.StateDir, replica.Dir(i.Number()), "ltx/0", ltx.FormatFilename(ltx.TXID(txid), ltx.TXID(txid)))
}

// Sync stages the new commits, and uploads every staged file that the stream lacks.
func (i *simInstance) Sync(bool) (uint64, error) {
	i.busy.Lock()
	defer i.busy.Unlock()
	if i.ctx.Err() != nil {
		return 0, litestream.ErrNoAnswer
	}
	last, err := i.stage()
	if err == nil && i.uploaded == 0 {
		var files []replica.File
		files, err = i.replica.Level(i.ctx, i.Number(), 0, 0)
		for _, f := range files {
			i.uploaded = max(i.uploaded, f.Max)
		}
	}
	for err == nil && i.uploaded < last {
		err = i.upload(i.uploaded + 1)
	}
	if err != nil {
		return 0, err
	}
	return last, nil
}

func (i *simInstance) upload(txid uint64) error {
	file, err := os.ReadFile(i.stagedFile(txid))
	if err != nil {
		return err
	}
	request, cancel := context.WithTimeout(i.ctx, replica.RequestTimeout)
	defer cancel()
	if err := i.replica.Put(request, i.replica.Increment(replica.Position{Epoch: i.Number(), TXID: txid}).Key, bytes.NewReader(file)); err != nil {
		return err
	}
	i.uploaded = txid
	return nil
}

// stage writes a snapshot, or the WAL's frames since the last staged file. It returns the last TXID.
func (i *simInstance) stage() (uint64, error) {
	dir, err := os.Open(i.StateDir)
	if err != nil {
		return 0, err
	}
	defer dir.Close()
	last := (&statedir.Dir{Handle: dir}).LastStaged(i.Number())
	from, to := dbfile.PositionOf(last), dbfile.RecoveredEnd(i.Path)
	if from == to {
		return uint64(last.MaxTXID), nil
	}
	const frameSize = simPageSize + 24
	pages, size := map[uint32][]byte{}, last.Commit
	if last.MaxTXID == 0 {
		file, err := os.ReadFile(i.Path)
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
	wal, err := os.Open(i.Path + "-wal")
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
	return uint64(txid), writeLTX(i.stagedFile(uint64(txid)), pages, ltx.Header{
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
