package primary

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

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/child"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/guard"
	"github.com/holdfast-db/holdfast/internal/sqlite/health"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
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
	n := &host.Host{Owner: localfile.NewOwner(filepath.Join(t.TempDir(), "db"), bucket.Options{}, r, slog.New(slog.DiscardHandler)), Clock: guard.Clock}
	n.Settings = host.Settings{Interval: time.Second, MaxLag: time.Second, Retention: time.Hour, FenceAfter: time.Second}
	n.Dir, err = statedir.Lock(n.Path)
	check(t, err)
	defer n.Dir.Close()
	n.Disk = host.LocalDisk{Host: n}
	p := &Primary{Host: n, File: n.File, Lease: child.NewLease(func() failover.Instant { return 0 }, 0)} // a slow machine must not end it
	p.sender = p.newSender(n.FenceAfter)
	p.keeper = &failover.Keeper{Replica: r, Clock: n.Clock, Lease: n.FenceAfter, Holder: p.Lease}
	p.writer, err = p.openWriter(t.Context())
	check(t, err)
	check(t, syscall.Mkfifo(n.Path+"-shm", 0o600))
	e, err := r.Claim(t.Context(), replica.History{}, "", n.Dir.Owner)
	check(t, err)
	_, err = p.keeper.Enter(t.Context(), e, false, func() replica.Heartbeat { return replica.Heartbeat{} })
	check(t, err)

	p.sender.Start(nil)
	m := newMonitor(p, e, 0, nil)
	stop := routine.Background(context.Background(), m.run)
	defer func() {
		fifo, err := os.OpenFile(n.Path+"-shm", os.O_RDWR, 0)
		check(t, errors.Join(err, os.Remove(n.Path+"-shm")))
		stop()
		eventually(t, "the blocked check ends", func() bool { return !errors.Is(p.writer.Check(m), host.ErrDiskHung) })
		p.writer.Close()
		_ = fifo.Close()
	}()
	first := p.Lease.Terms().Until
	eventually(t, "the lease is renewed beyond its length", func() bool { return p.Lease.Terms().Until > first+n.FenceAfter })
	eventually(t, "a heartbeat reports the unknown lag", func() bool {
		beat, _ := r.Heartbeat(t.Context(), e)
		return (&health.Health{Alarms: beat.Alarms}).Has(alarm.SQLiteLag)
	})

	m.checks.Expire()
	if err := p.writer.Check(m); faultOf(err) != failover.CannotCommit {
		t.Fatalf("a disk that hangs is not found: %v", err)
	}
	m.update(func() { m.state = replica.Stopping })
	eventually(t, "a primary that cannot finish its shutdown lets the lease end", func() bool { return n.Clock() > p.Lease.Terms().Until })
	if p.sender.Admitting().Err() == nil {
		t.Error("it keeps its link, so the standby does not take over")
	}
}

// An upload of the killed Litestream may arrive after the next epoch's parent was fixed.
func TestUploadsDoNotCountDuringAChangeOfEpoch(t *testing.T) {
	r, err := replica.Open(t.Context(), bucket.Options{URL: "file://" + t.TempDir()})
	check(t, err)
	var upload bytes.Buffer
	enc, err := ltx.NewEncoder(&upload)
	check(t, err)
	check(t, enc.EncodeHeader(ltx.Header{Version: ltx.Version, Flags: ltx.HeaderFlagNoChecksum, PageSize: 4096, Commit: 1, MinTXID: 2, MaxTXID: 2}))
	check(t, enc.EncodePage(ltx.PageHeader{Pgno: 1}, make([]byte, 4096)))
	check(t, enc.Close())
	check(t, r.Put(t.Context(), r.Increment(replica.Position{Epoch: 1, TXID: 2}).Key, &upload))

	for leaving, want := range map[bool]uint64{false: 2, true: 1} {
		n := &host.Host{Owner: &localfile.Owner{File: &localfile.File{Replica: r}}}
		p := &Primary{Host: n, File: n.File, keeper: &failover.Keeper{}, Lease: child.NewLease(guard.Clock, 0)}
		m := newMonitor(p, &replica.Epoch{Number: 1}, 1, nil)
		m.uploading = true
		p.leaving.Store(leaving)
		if confirmed := m.verifyNext(t.Context()); m.txid != want || confirmed == leaving {
			t.Errorf("leaving=%t: confirmed=%t, and replicated through transaction %d, want %d", leaving, confirmed, m.txid, want)
		}
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
