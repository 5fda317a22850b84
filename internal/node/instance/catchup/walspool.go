package catchup

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// spoolSuffix marks the directory that holds WAL ahead of replay. It is beside the data
// directory, because it fills before a seeded one exists.
const spoolSuffix = ".holdfast-wal"

func spoolRoot(en *pgenv.Env) string { return en.DataDir + spoolSuffix }

// walSpool holds complete, flushed segments for one data directory. They are not in pg_wal, so no
// report of this node counts them.
type walSpool struct {
	*pgenv.Env
	slot string // names the incarnation
}

func (s walSpool) dir() string { return filepath.Join(spoolRoot(s.Env), s.slot) }

func (s walSpool) path(seg wal.Segment) string { return filepath.Join(s.dir(), seg.Name()) }

func (s walSpool) has(seg wal.Segment) bool { return fileops.Exists(s.path(seg)) }

func (s walSpool) put(seg wal.Segment, data []byte) error {
	if !fileops.Exists(s.dir()) {
		if err := s.MakeDir(spoolRoot(s.Env), 0o700); err != nil {
			return err
		}
		if err := s.MakeDir(s.dir(), 0o700); err != nil {
			return err
		}
	}
	return s.WriteDurable(s.path(seg), data)
}

func (s walSpool) remove(seg wal.Segment) error {
	err := s.User.As(func() error { return os.Remove(s.path(seg)) })
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// prune removes all but the segments that keep accepts, and returns the last of those. Nothing
// may write to the spool meanwhile.
func (s walSpool) prune(size uint64, keep func(wal.Segment) bool) (last wal.Segment, err error) {
	err = s.User.As(func() error {
		others, err := os.ReadDir(spoolRoot(s.Env))
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		for _, e := range others {
			if e.Name() != s.slot {
				err = errors.Join(err, os.RemoveAll(filepath.Join(spoolRoot(s.Env), e.Name())))
			}
		}
		entries, _ := os.ReadDir(s.dir()) // it may not exist yet
		for _, e := range entries {
			if seg, ok := wal.ParseSegment(e.Name(), size); ok && keep(seg) {
				last = seg
			} else {
				err = errors.Join(err, os.RemoveAll(filepath.Join(s.dir(), e.Name())))
			}
		}
		return err
	})
	return last, err
}

// RemoveSpool removes all WAL that was received ahead of replay.
func (cu *Manager) RemoveSpool() {
	if err := os.RemoveAll(spoolRoot(cu.Env)); err != nil {
		cu.Log.Warn("cannot remove WAL that was received ahead of replay", "error", err)
	}
}

// spoolHasRoom decides whether a spool of spooled bytes may grow by a segment. It takes at most
// half of the space that it could, because replay needs some too. The first few segments need
// less, since replay cannot continue without them.
func spoolHasRoom(spooled, segment, free int64) bool {
	if spooled < max(feedWindow, 2*segment) {
		return free-segment > diskspace.MinFree
	}
	return free-segment > max(spooled, 8*diskspace.MinFree)
}
