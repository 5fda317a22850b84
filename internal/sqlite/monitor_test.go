package sqlite

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/superfly/ltx"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/guard"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

func eventually(t *testing.T, what string, condition func() bool) {
	t.Helper()
	for deadline := time.Now().Add(20 * time.Second); !condition(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatal("timed out waiting until " + what)
		}
	}
}

// The WAL index is a FIFO here, so every read of the database blocks in the kernel.
func TestRenewalsOutlastBlockedReads(t *testing.T) {
	r, err := replica.Open(t.Context(), bucket.Options{URL: "file://" + t.TempDir()})
	check(t, err)
	n := &node{fileOwner: newFileOwner(filepath.Join(t.TempDir(), "db"), bucket.Options{}, r, slog.New(slog.DiscardHandler)), clock: guard.Clock}
	n.Settings = Settings{Interval: time.Second, MaxLag: time.Second, Retention: time.Hour, FenceAfter: time.Second}
	n.dir, err = lockStateDir(n.Path)
	check(t, err)
	defer n.dir.close()
	n.disk = localDisk{n}
	p := &primary{node: n, database: n.database, lease: newLease(func() failover.Instant { return 0 })} // a slow machine must not end it
	p.keeper = &failover.Keeper{Replica: r, Clock: n.clock, Lease: n.FenceAfter, Extend: p.lease.extend}
	p.writer, err = n.disk.openWriter(t.Context(), p)
	check(t, err)
	check(t, syscall.Mkfifo(n.Path+"-shm", 0o600))
	e, err := r.Claim(t.Context(), replica.History{}, "", n.dir.owner)
	check(t, err)
	_, err = p.keeper.Enter(t.Context(), e, func() replica.Heartbeat { return replica.Heartbeat{} })
	check(t, err)

	m := newMonitor(p, e, 0, nil)
	stop := background(context.Background(), m.run)
	defer func() {
		fifo, err := os.OpenFile(n.Path+"-shm", os.O_RDWR, 0)
		check(t, errors.Join(err, os.Remove(n.Path+"-shm")))
		stop()
		p.writer.close()
		_ = fifo.Close()
	}()
	first := p.lease.deadline()
	eventually(t, "the lease is renewed beyond its length", func() bool { return p.lease.deadline() > first+n.FenceAfter })
	eventually(t, "a heartbeat reports the unknown lag", func() bool {
		beat, _ := r.Heartbeat(t.Context(), e)
		return (&Health{Alarms: beat.Alarms}).has(replica.AlarmLag)
	})

	m.checks.mu.Lock()
	m.checks.began = m.checks.began.Add(-probeLimit)
	m.checks.mu.Unlock()
	if err := p.writer.check(m); faultOf(err) != failover.CannotCommit {
		t.Fatalf("a disk that hangs is not found: %v", err)
	}
	m.update(func() { m.state = replica.Stopping })
	eventually(t, "a primary that cannot finish its shutdown lets the lease end", func() bool { return n.clock() > p.lease.deadline() })
}

// An upload of the killed Litestream may arrive after the next epoch's parent was fixed.
func TestUploadsDoNotCountDuringAChangeOfEpoch(t *testing.T) {
	r, err := replica.Open(t.Context(), bucket.Options{URL: "file://" + t.TempDir()})
	check(t, err)
	staged := filepath.Join(t.TempDir(), "ltx")
	check(t, writeLTX(staged, map[uint32][]byte{1: make([]byte, simPageSize)}, ltx.Header{
		Version: ltx.Version, Flags: ltx.HeaderFlagNoChecksum, PageSize: simPageSize, Commit: 1, MinTXID: 2, MaxTXID: 2,
	}))
	upload, err := os.ReadFile(staged)
	check(t, err)
	check(t, r.Put(t.Context(), r.Increment(replica.Position{Epoch: 1, TXID: 2}).Key, bytes.NewReader(upload)))

	for leaving, want := range map[bool]uint64{false: 2, true: 1} {
		n := &node{fileOwner: &fileOwner{database: &database{replica: r}}}
		p := &primary{node: n, database: n.database, keeper: &failover.Keeper{}}
		m := newMonitor(p, &replica.Epoch{Number: 1}, 1, nil)
		m.uploading = true
		p.leaving.Store(leaving)
		if confirmed := m.verifyNext(t.Context()); m.txid != want || confirmed == leaving {
			t.Errorf("leaving=%t: confirmed=%t, and replicated through transaction %d, want %d", leaving, confirmed, m.txid, want)
		}
	}
}
