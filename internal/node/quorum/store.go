package quorum

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"
	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// The files in the Raft directory.
const (
	voterFile   = "voter"     // the voter's ID; written last, so it implies the other files
	logFile     = "raft.db"   // log, term and vote
	snapshotDir = "snapshots" // made by raft
	ballastFile = "ballast"   // space that is given up when the disk is full
)

// snapshotsKept leaves a spare in case the newest snapshot is unreadable.
const snapshotsKept = 2

const lockWait = 2 * time.Second

// ErrDamaged means that the log is unreadable, and the voter is lost. PutAside then clears the directory.
var ErrDamaged = errors.New("the Raft log is damaged")

// PutAside moves a damaged log aside for inspection.
func PutAside(dir string) (to string, err error) {
	to = filepath.Join(dir, logFile+".damaged")
	return to, errors.Join(os.Rename(filepath.Join(dir, logFile), to), atomicfile.SyncDir(dir))
}

// Held describes the content of a Raft directory.
type Held struct {
	Voter      uint64 // 0: no voter, or only a part of its files
	Last, Term uint64 // the last entry of its log, and that entry's term
}

// Inspect reads a stopped voter's files, so that it can compare them with what its peers remember before it
// votes.
func Inspect(dir string) (h Held, err error) {
	// bbolt panics on an invalid page, and reading a truncated or unreadable mapped file is a memory fault.
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if r := recover(); r != nil {
			h, err = Held{}, fmt.Errorf("%w: %v", ErrDamaged, r)
		}
	}()
	id, err := readVoter(dir)
	if err != nil || id == 0 {
		return Held{}, err
	}
	path := filepath.Join(dir, logFile)
	if _, err := os.Stat(path); errors.Is(err, os.ErrNotExist) {
		return Held{}, nil
	}
	bolt, err := raftboltdb.New(raftboltdb.Options{Path: path, BoltOptions: &bbolt.Options{Timeout: lockWait, ReadOnly: true, PreLoadFreelist: true}})
	if err != nil {
		return Held{}, fmt.Errorf("open the Raft log %s: %w", path, orDamaged(err))
	}
	defer bolt.Close() //nolint:errcheck // only read
	h = Held{Voter: id}
	snapshot, err := newestSnapshot(dir)
	if err != nil {
		return Held{}, err
	}
	last, err := readLog(bolt, snapshot.Index)
	if err != nil {
		return Held{}, fmt.Errorf("read the Raft log %s: %w", path, orDamaged(err))
	}
	h.Last, h.Term = last.Index, last.Term
	if snapshot.Index > h.Last {
		h.Last, h.Term = snapshot.Index, snapshot.Term
	}
	return h, nil
}

// readLog reads every entry that raft will need, while a damaged file can still be put aside. It returns
// the last one.
func readLog(bolt *raftboltdb.BoltStore, snapshot uint64) (last raft.Log, err error) {
	// Raft's own key; its vote lies beside it.
	if _, err := bolt.GetUint64([]byte("CurrentTerm")); err != nil && !errors.Is(err, raftboltdb.ErrKeyNotFound) {
		return last, err
	}
	first, err := bolt.FirstIndex()
	if err != nil {
		return last, err
	}
	end, err := bolt.LastIndex()
	if err != nil || end == 0 {
		return last, err
	}
	const trailing = 10240 // entries that raft keeps behind a snapshot; it needs all that come after
	for n := max(min(first, snapshot+1), snapshot-min(snapshot, trailing)); n <= end; n++ {
		var l raft.Log
		err := bolt.GetLog(n, &l)
		if errors.Is(err, raft.ErrLogNotFound) && n <= snapshot {
			continue // a snapshot came from elsewhere and replaced it
		}
		if err != nil {
			return last, fmt.Errorf("entry %d: %w", n, err)
		}
		last = l
	}
	return last, nil
}

// newestSnapshot is the one that raft will begin with: the newest that can be read.
func newestSnapshot(dir string) (raft.SnapshotMeta, error) {
	if _, err := os.Stat(filepath.Join(dir, snapshotDir)); errors.Is(err, os.ErrNotExist) {
		return raft.SnapshotMeta{}, nil
	}
	snaps, err := raft.NewFileSnapshotStoreWithLogger(dir, snapshotsKept, hclog.NewNullLogger())
	if err != nil {
		return raft.SnapshotMeta{}, fmt.Errorf("open Raft snapshots: %w", err)
	}
	list, err := snaps.List()
	if err != nil {
		return raft.SnapshotMeta{}, fmt.Errorf("list Raft snapshots: %w", err)
	}
	for _, s := range list { // opened, its checksum is looked at
		_, content, openErr := snaps.Open(s.ID)
		if openErr == nil {
			return *s, content.Close()
		}
		err = errors.Join(err, openErr)
	}
	if err != nil {
		err = fmt.Errorf("open Raft snapshots: %w", orDamaged(err))
	}
	return raft.SnapshotMeta{}, err
}

// orDamaged wraps err in ErrDamaged unless it says nothing about the file: a lock, a permission, a resource
// limit, or another bbolt version, which after a downgrade affects every node at once.
func orDamaged(err error) error {
	var no unix.Errno
	if errors.Is(err, berrors.ErrTimeout) || errors.Is(err, berrors.ErrVersionMismatch) || errors.As(err, &no) && no != unix.EIO && no != unix.EBADF { // EBADF: a file without a header is to be written one
		return err
	}
	return fmt.Errorf("%w: %w", ErrDamaged, err)
}

func readVoter(dir string) (uint64, error) {
	b, err := os.ReadFile(filepath.Join(dir, voterFile))
	if errors.Is(err, os.ErrNotExist) {
		return 0, nil
	}
	if err != nil {
		return 0, fmt.Errorf("read the voter's id: %w", err)
	}
	id, err := strconv.ParseUint(strings.TrimSpace(string(b)), 10, 64)
	if err != nil {
		return 0, nil //nolint:nilerr // a torn file is no file: the voter comes back under a new id
	}
	return id, nil
}

// writeVoter makes the files of a voter complete.
func writeVoter(dir string, id uint64) error {
	if err := atomicfile.Write(filepath.Join(dir, voterFile), fmt.Appendf(nil, "%d\n", id), 0o600); err != nil {
		return fmt.Errorf("write the voter's id: %w", err)
	}
	return nil
}

// wipe removes a voter's files. The ID goes first, so that a crash leaves no voter.
func wipe(dir string) error {
	for _, name := range []string{voterFile, logFile, snapshotDir} {
		if err := os.RemoveAll(filepath.Join(dir, name)); err != nil {
			return fmt.Errorf("remove the former voter's files: %w", err)
		}
		if err := atomicfile.SyncDir(dir); err != nil {
			return err
		}
	}
	return nil
}

// store is the Raft log on disk. When the disk is full it uses the reserved space.
type store struct {
	*raftboltdb.BoltStore
	spare        *reserve
	path         string
	allocatedFor atomic.Int64 // the file's size at the last allocateAhead
}

func openStore(dir string, spare *reserve) (*store, error) {
	path := filepath.Join(dir, logFile)
	var bolt *raftboltdb.BoltStore
	err := spare.spend(func() (err error) {
		bolt, err = raftboltdb.New(raftboltdb.Options{Path: path, BoltOptions: &bbolt.Options{Timeout: lockWait}})
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("open the Raft log %s: %w", path, err)
	}
	s := &store{BoltStore: bolt, spare: spare, path: path}
	s.allocateAhead()
	return s, nil
}

// allocateAhead gives the log's file the blocks that it will grow into, which no other writer can
// take. Where that fails, as on a copy-on-write file system, the reserve remains.
func (s *store) allocateAhead() {
	if s.spare.bytes <= 0 {
		return
	}
	f, err := os.OpenFile(s.path, os.O_WRONLY, 0)
	if err != nil {
		return
	}
	defer f.Close()
	if info, err := f.Stat(); err == nil && info.Size() != s.allocatedFor.Load() && allocateBeyond(f, info.Size()+s.spare.bytes/4) == nil {
		s.allocatedFor.Store(info.Size())
	}
}

// StoreLog implements raft.LogStore.
func (s *store) StoreLog(l *raft.Log) error { return s.StoreLogs([]*raft.Log{l}) }

// StoreLogs implements raft.LogStore.
func (s *store) StoreLogs(ls []*raft.Log) error {
	defer s.allocateAhead()
	return s.spare.spend(func() error { return s.BoltStore.StoreLogs(ls) })
}

// DeleteRange implements raft.LogStore.
func (s *store) DeleteRange(from, to uint64) error {
	return s.spare.spend(func() error { return s.BoltStore.DeleteRange(from, to) })
}

// Set implements raft.StableStore.
func (s *store) Set(k, v []byte) error {
	return s.spare.spend(func() error { return s.BoltStore.Set(k, v) })
}

// SetUint64 implements raft.StableStore.
func (s *store) SetUint64(k []byte, v uint64) error {
	return s.spare.spend(func() error { return s.BoltStore.SetUint64(k, v) })
}

// reserve is a file that only takes space.
type reserve struct {
	path  string
	bytes int64
	mu    sync.Mutex
	whole bool
}

// fill takes the space, if the disk still has as much again afterwards.
func (r *reserve) fill() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.whole || r.bytes <= 0 {
		r.whole = true
		return nil
	}
	f, err := os.OpenFile(r.path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return fmt.Errorf("reserve space: %w", err)
	}
	defer f.Close()
	var st unix.Stat_t
	if err := unix.Fstat(int(f.Fd()), &st); err != nil {
		return fmt.Errorf("reserve space: %w", err)
	}
	if have := st.Blocks * 512; have < r.bytes {
		var fs unix.Statfs_t
		if err := unix.Fstatfs(int(f.Fd()), &fs); err != nil {
			return fmt.Errorf("reserve space: %w", err)
		}
		if free := int64(fs.Bavail) * int64(fs.Bsize); free < 2*r.bytes-have { //nolint:unconvert // Bsize is narrower on darwin
			return fmt.Errorf("reserve %d bytes in %s: only %d are free; free some disk space", r.bytes, filepath.Dir(r.path), free)
		}
		if err := allocate(f, r.bytes); err != nil {
			_ = f.Truncate(have)
			return fmt.Errorf("reserve %d bytes in %s: %w", r.bytes, filepath.Dir(r.path), err)
		}
	}
	r.whole = true
	return nil
}

// spend runs write, and again in reserved space while the disk is full.
func (r *reserve) spend(write func() error) error {
	err := write()
	for diskFull(err) {
		if !r.release() {
			return fmt.Errorf("%w (and no space is reserved)", err)
		}
		err = write()
	}
	return err
}

// releaseStep is small, because whatever fills the disk takes what Raft does not use at once.
const releaseStep = 64 << 10

// release frees a part of the reserve, and at last its inode.
func (r *reserve) release() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.whole = false
	if info, err := os.Stat(r.path); err == nil && info.Size() > releaseStep {
		return os.Truncate(r.path, info.Size()-releaseStep) == nil
	}
	return os.Remove(r.path) == nil
}

func (r *reserve) isReserved() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.whole
}

func diskFull(err error) bool {
	if err == nil {
		return false
	}
	return errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) || strings.Contains(err.Error(), unix.ENOSPC.Error())
}

// unknownFlush stands for a flush that cannot be tried because the disk is full.
const unknownFlush = time.Millisecond

// FlushTime returns the median of twenty small writes with fsync in dir. The timers depend on it for as
// long as the voter runs.
func FlushTime(dir string) (time.Duration, error) {
	f, err := os.CreateTemp(dir, "flush-")
	if diskFull(err) {
		return unknownFlush, nil
	}
	if err != nil {
		return 0, fmt.Errorf("measure a flush: %w", err)
	}
	defer os.Remove(f.Name()) //nolint:errcheck // scratch
	defer f.Close()
	took := make([]time.Duration, 20)
	block := make([]byte, 4096)
	for i := range took {
		began := time.Now()
		_, err := f.WriteAt(block, 0)
		if err == nil {
			err = f.Sync()
		}
		if diskFull(err) {
			return unknownFlush, nil
		}
		if err != nil {
			return 0, fmt.Errorf("measure a flush: %w", err)
		}
		took[i] = time.Since(began)
	}
	slices.Sort(took)
	return took[len(took)/2], nil
}
