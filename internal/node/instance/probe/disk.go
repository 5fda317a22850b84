package probe

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// diskProbe flushes a file in one background goroutine, so that a hung disk holds up only that.
type diskProbe struct {
	*pgenv.Env

	mu        sync.Mutex
	busy      chan struct{}
	ok        bool
	began     time.Time // of the last flush
	flushedAt time.Time
	disks     disks
}

// disks says where the WAL is.
type disks struct {
	walApart bool   // on another file system than the data
	walStats string // the kernel's counters of its device; missing for file systems without one
}

// probeName has a prefix that base backups and pg_rewind skip.
const probeName = "pgsql_tmp_holdfast_probe"

// begin starts a flush unless one is under way. The channel is closed at its end. withWAL includes
// a separate disk for the WAL.
func (d *diskProbe) begin(withWAL bool) <-chan struct{} {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.busy == nil {
		d.busy, d.began = make(chan struct{}), time.Now()
		go func() {
			err := d.flush(withWAL)
			d.mu.Lock()
			defer d.mu.Unlock()
			d.ok = err == nil
			if d.ok {
				d.flushedAt = time.Now()
			}
			close(d.busy)
			d.busy = nil
		}()
	}
	return d.busy
}

// works waits for a flush.
func (d *diskProbe) works(ctx context.Context) bool {
	select {
	case <-d.begin(false):
		d.mu.Lock()
		defer d.mu.Unlock()
		return d.ok
	case <-ctx.Done():
		return false
	}
}

// slow reports whether a flush has been under way for that long.
func (d *diskProbe) slow(limit time.Duration) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.busy != nil && time.Since(d.began) > limit
}

func (d *diskProbe) flushedSince(t time.Time) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.flushedAt.After(t)
}

// flush writes to the data directory, or to the state directory if there is no data yet.
func (d *diskProbe) flush(withWAL bool) error {
	if !fileops.Exists(filepath.Join(d.DataDir, "PG_VERSION")) { // an empty data directory must stay empty
		return touch(filepath.Join(d.StateDir, probeName))
	}
	return d.User.As(func() error {
		if err := touch(filepath.Join(d.DataDir, probeName)); err != nil || !withWAL || !d.located().walApart {
			return err
		}
		inWAL := filepath.Join(d.DataDir, "pg_wal", probeName)
		_ = touch(inWAL) // it only has to return: the monitor reports a full disk
		_ = os.Remove(inWAL)
		return nil
	})
}

// locate finds the disks. It may hang with them.
func (d *diskProbe) locate() {
	var data, wal unix.Stat_t
	var found disks
	if unix.Stat(d.DataDir, &data) == nil && unix.Stat(filepath.Join(d.DataDir, "pg_wal"), &wal) == nil {
		found = disks{data.Dev != wal.Dev, fmt.Sprintf("/sys/dev/block/%d:%d/stat", unix.Major(wal.Dev), unix.Minor(wal.Dev))}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	d.disks = found
}

func (d *diskProbe) located() disks {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.disks
}

// written returns how many bytes the WAL's device has finished writing, or 0 if that is unknown.
func (d *diskProbe) written() uint64 {
	const sectorsWritten, sectorSize = 6, 512
	data, _ := os.ReadFile(d.located().walStats)
	fields := strings.Fields(string(data))
	if len(fields) <= sectorsWritten {
		return 0
	}
	sectors, _ := strconv.ParseUint(fields[sectorsWritten], 10, 64)
	return sectors * sectorSize
}

// touch writes and flushes a file. In a data directory the Postgres user must own it, because
// pg_rewind opens every file.
func touch(path string) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	_, err = f.WriteAt([]byte(strconv.FormatInt(time.Now().UnixNano(), 10)), 0)
	return errors.Join(err, f.Sync(), f.Close())
}
