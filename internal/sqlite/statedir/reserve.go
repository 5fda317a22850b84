package statedir

import (
	"errors"

	"golang.org/x/sys/unix"
)

const (
	probeSize   = 256 << 10
	reserveSize = 32 << 20
)

// TryWrite takes some space and gives it back. Unlike statfs, that also sees quotas and a read-only disk.
func (d *Dir) TryWrite() error {
	f, err := d.TempFile()
	if err != nil {
		return errors.Unwrap(err)
	}
	defer f.Close()
	if err = unix.Fallocate(int(f.Fd()), 0, 0, probeSize); errors.Is(err, unix.EOPNOTSUPP) {
		_, err = f.Write(make([]byte, probeSize))
	}
	return err
}

// Reserve sets space and some files aside, so that the last commits can be uploaded from a full disk.
func (d *Dir) Reserve(files uint64) {
	d.ReleaseReserve()
	var disk unix.Statfs_t
	var limit unix.Rlimit
	if unix.Statfs(d.Path(""), &disk) != nil || unix.Getrlimit(unix.RLIMIT_NOFILE, &limit) != nil {
		return
	}
	for range 1 + min(disk.Ffree/8, limit.Cur/16, files) {
		if f, err := d.TempFile(); err == nil {
			d.reserved = append(d.reserved, f)
		}
	}
	if len(d.reserved) > 0 {
		_ = unix.Fallocate(int(d.reserved[0].Fd()), 0, 0, min(d.Free()/16, reserveSize))
	}
}

func (d *Dir) ReleaseReserve() {
	for _, f := range d.reserved {
		_ = f.Close()
	}
	d.reserved = nil
}
