package reserve

import (
	"errors"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

const (
	ballastPrefix = "holdfast-reserve." // unlike DATA.holdfast-*, it stays
	ballastSize   = 48 << 20            // for two WAL segments, logins and a DROP TABLE
	ballastDelay  = 200 * time.Millisecond
)

// ballast is the part of the reserve that other programs cannot take: a file beside the data directory.
type ballast struct {
	*Keeper
	placed bool // or tried: not every file system can allocate

	lowest   int64     // free space since it became scarce
	lowestAt time.Time // zero before
}

func (b *ballast) check(data diskspace.Disk) {
	path := filepath.Join(filepath.Dir(b.DataDir), ballastPrefix+filepath.Base(b.DataDir))
	if data.Free < data.Reserve()/4 {
		b.release(path, data.Free)
		return
	}
	b.lowestAt = time.Time{}
	data.Free -= ballastSize
	if running, _ := b.server(); b.placed || !running || data.Level(cluster.SpaceAmple) != cluster.SpaceAmple {
		return
	}
	b.placed = true
	if err := allocate(path); err != nil {
		b.Log.Debug("cannot reserve disk space", "path", path, "error", errors.Join(err, fileops.Remove(path)))
	}
}

// release waits until the space has stopped falling fast. Most programs give up at their first
// error, and one that is still writing would take this space too.
func (b *ballast) release(path string, free int64) {
	if b.lowestAt.IsZero() || free < b.lowest-1<<20 {
		b.lowest, b.lowestAt = free, time.Now()
	}
	if time.Since(b.lowestAt) < ballastDelay {
		return
	}
	b.placed = false
	if os.Remove(path) == nil {
		b.Log.Warn("disk is full, released the reserved file", "path", path)
	}
}

func allocate(path string) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(unix.Fallocate(int(f.Fd()), 0, 0, ballastSize), f.Close())
}
