package bootstrap

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"os"
	"path/filepath"
	"sync"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// The promise is the minimum epoch: a standby that was detached for an election follows no older
// primary. Its file is preallocated and written in place, so that a full disk cannot refuse it.
// It has two slots in separate blocks. Writes alternate, so that a torn write leaves the other slot.
const (
	promiseFile = "promise"
	promiseSlot = 4096
)

// promises is the open file.
type promises struct {
	mu       sync.Mutex
	f        *os.File
	epoch    cluster.Epoch
	nextSlot int64 // the slot to be written next
}

// openPromise opens or creates the file in dir. found reports whether it has a valid slot.
func openPromise(dir string) (_ *promises, found bool, err error) {
	f, err := os.OpenFile(filepath.Join(dir, promiseFile), os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, false, fmt.Errorf("open the epoch file: %w", err)
	}
	p := &promises{f: f}
	buf := make([]byte, 2*promiseSlot)
	n, _ := f.ReadAt(buf, 0)
	for slot := range int64(2) {
		b := buf[slot*promiseSlot:]
		valid := n >= int(slot*promiseSlot)+12 && crc32.ChecksumIEEE(b[:8]) == binary.BigEndian.Uint32(b[8:12])
		if e := cluster.Epoch(binary.BigEndian.Uint64(b)); valid && (!found || e >= p.epoch) {
			p.epoch, p.nextSlot, found = e, 1-slot, true
		}
	}
	if !found { // allocate both slots; zeros have no valid checksum
		if _, err := f.WriteAt(make([]byte, 2*promiseSlot), 0); err != nil {
			_ = f.Close()
			return nil, false, fmt.Errorf("allocate the epoch file: %w", err)
		}
		if err := errors.Join(f.Sync(), atomicfile.SyncDir(dir)); err != nil {
			_ = f.Close()
			return nil, false, fmt.Errorf("flush the epoch file: %w", err)
		}
	}
	return p, found, nil
}

// save makes the minimum epoch durable. It never lowers it.
func (p *promises) save(e cluster.Epoch) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	e = max(e, p.epoch)
	var b [12]byte
	binary.BigEndian.PutUint64(b[:], uint64(e))
	binary.BigEndian.PutUint32(b[8:], crc32.ChecksumIEEE(b[:8]))
	if _, err := p.f.WriteAt(b[:], p.nextSlot*promiseSlot); err != nil {
		return fmt.Errorf("write the epoch file: %w", err)
	}
	if err := p.f.Sync(); err != nil {
		return fmt.Errorf("flush the epoch file: %w", err)
	}
	p.epoch, p.nextSlot = e, 1-p.nextSlot
	return nil
}

func (p *promises) close() error { return p.f.Close() }
