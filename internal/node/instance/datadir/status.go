package datadir

import (
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
)

// StatusCache reads the status of the data directory in one goroutine that may hang. After
// a timeout or an error the previous status stands: reporting the directory as missing would
// trigger a reclone.
type StatusCache struct {
	read func() (dirStatus, error)
	log  *slog.Logger

	mu   sync.Mutex
	last dirStatus
	busy chan struct{} // closed when the running read ends; nil if none runs
}

type dirStatus struct {
	known       bool // read at least once
	exists      bool
	otherMajor  bool
	incarnation cluster.Incarnation
	standby     bool
	shortage    diskspace.Shortage
	free, size  int64 // of the WAL's file system
}

// DiskWait bounds how long a poll waits for the disk.
const DiskWait = 50 * time.Millisecond

// View returns the latest status, refreshing it first if again is set. known is false until
// the first successful read.
func (d *StatusCache) View(again bool) (v cluster.Postgres, known bool) {
	if again {
		select {
		case <-d.refresh():
		case <-time.After(DiskWait):
		}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	return cluster.Postgres{Exists: d.last.exists, OtherMajor: d.last.otherMajor, Incarnation: d.last.incarnation, Headroom: d.last.known && d.last.shortage.Text == ""}, d.last.known
}

// AwaitFresh waits for a read that started after the call, so that a replaced directory is not
// reported.
func (d *StatusCache) AwaitFresh(ctx context.Context) {
	for range 2 { // the first read may have started before the call
		select {
		case <-d.refresh():
		case <-ctx.Done():
			return
		}
	}
}

// Stopped fills in the role from standby.signal, for a server that cannot be asked.
func (d *StatusCache) Stopped(v cluster.Postgres) cluster.Postgres {
	d.mu.Lock()
	defer d.mu.Unlock()
	v.Primary = v.Exists && !d.last.standby
	return v
}

// Shortage returns the worst shortage of disk space at the last read.
func (d *StatusCache) Shortage() diskspace.Shortage {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.last.shortage
}

// WalSpace returns the free and total bytes of the WAL file system, or zeros if unknown.
func (d *StatusCache) WalSpace() (free, size int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.last.free, d.last.size
}

// refresh starts a read unless one is running. The channel closes when it ends.
func (d *StatusCache) refresh() <-chan struct{} {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.busy != nil {
		return d.busy
	}
	busy := make(chan struct{})
	d.busy = busy
	go func() {
		v, err := d.read()
		d.mu.Lock()
		defer d.mu.Unlock()
		if err == nil {
			d.last, d.last.known = v, true
		} else {
			d.log.Error("cannot read data directory, using last known status", "error", err)
		}
		d.busy = nil
		close(busy)
	}()
	return busy
}
