package reserve

import (
	"errors"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
	"github.com/holdfast-db/holdfast/internal/node/instance/fileops"
)

const (
	ballastPrefix = "holdfast-reserve." // unlike DATA.holdfast-*, it stays
	ballastSize   = 48 << 20            // for two WAL segments, logins and a DROP TABLE
)

// ballast is the part of the reserve that other programs cannot take: a file beside the data directory.
type ballast struct {
	*Keeper
	placed bool // or tried: not every file system can allocate
}

func (b *ballast) check(data diskspace.Disk) {
	path := filepath.Join(filepath.Dir(b.DataDir), ballastPrefix+filepath.Base(b.DataDir))
	if data.Free < data.Reserve()/4 {
		b.placed = false
		if os.Remove(path) == nil {
			b.Log.Warn("disk is full, released the reserved file", "path", path)
		}
		return
	}
	data.Free -= ballastSize
	if running, _ := b.server(); b.placed || !running || data.Level(cluster.SpaceAmple) != cluster.SpaceAmple {
		return
	}
	b.placed = true
	if err := allocate(path); err != nil {
		b.Log.Debug("cannot reserve disk space", "path", path, "error", errors.Join(err, fileops.Remove(path)))
	}
}

func allocate(path string) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0o600)
	if err != nil {
		return err
	}
	return errors.Join(unix.Fallocate(int(f.Fd()), 0, 0, ballastSize), f.Close())
}
