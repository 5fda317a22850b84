package primary

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/child"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/guard"
	"github.com/holdfast-db/holdfast/internal/sqlite/health"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/litestream"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/replicator"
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
	p := newPrimary(n)
	p.Lease = child.NewLease(func() failover.Instant { return 0 }, 0) // a slow machine must not end it
	p.sender = p.newSender(n.FenceAfter)
	p.keeper = &failover.Keeper{Replica: r, Clock: n.Clock, Lease: n.FenceAfter, Holder: p.Lease}
	p.writer, err = p.openWriter(t.Context())
	check(t, err)
	p.local.Litestream = mute{}
	e, err := r.Claim(t.Context(), replica.History{}, "", n.Dir.Owner)
	check(t, err)
	check(t, p.writer.Prepare(t.Context(), replicator.Entry{Epoch: e, TXID: 1}))
	p.writer.Enter()
	check(t, syscall.Mkfifo(n.Path+"-shm", 0o600))
	_, err = p.keeper.Enter(t.Context(), e, func() replica.Heartbeat { return replica.Heartbeat{} })
	check(t, err)

	p.sender.Start(nil)
	m := p.newMonitor(e)
	_, err = p.startMonitor(m)
	check(t, err)
	defer func() {
		fifo, err := os.OpenFile(n.Path+"-shm", os.O_RDWR, 0)
		check(t, errors.Join(err, os.Remove(n.Path+"-shm")))
		m.stop()
		eventually(t, "the blocked check ends", func() bool { return !errors.Is(p.writer.Check(), host.ErrDiskHung) })
		p.writer.Close(0)
		_ = fifo.Close()
	}()
	first := p.Lease.Terms().Until
	eventually(t, "the lease is renewed beyond its length", func() bool { return p.Lease.Terms().Until > first+n.FenceAfter })
	eventually(t, "a heartbeat reports the unknown lag", func() bool {
		beat, _ := r.Heartbeat(t.Context(), e)
		return (&health.Health{Alarms: beat.Alarms}).Has(alarm.SQLiteLag)
	})

	p.local.ExpireCheck()
	if err := p.writer.Check(); replicator.FaultOf(err) != failover.CannotCommit {
		t.Fatalf("a disk that hangs is not found: %v", err)
	}
	m.update(func() { m.state = replica.Stopping })
	eventually(t, "a primary that cannot finish its shutdown lets the lease end", func() bool { return n.Clock() > p.Lease.Terms().Until })
	if p.sender.Admitting().Err() == nil {
		t.Error("it keeps its link, so the standby does not take over")
	}
}

// mute stands for a Litestream that hangs in the same read.
type mute struct{}

func (m mute) Open(litestream.Spec) (litestream.Instance, error) { return m, nil }
func (mute) Stop(time.Duration)                                  {}
func (mute) Sync(bool) (uint64, error)                           { return 0, litestream.ErrNoAnswer }
func (mute) Close()                                              {}
func (mute) Done() <-chan struct{}                               { return nil }
func (mute) PID() int                                            { return os.Getpid() }

// Each fault begins at start. The alarm must leave time for the heartbeat that carries it to `status`.
func TestBucketAlarmWithinTenSeconds(t *testing.T) {
	start := time.Unix(1000, 0)
	for after, want := range map[time.Duration]bool{3 * time.Second: false, 10*time.Second - replica.HeartbeatInterval: true} {
		now := start.Add(after)
		for name, c := range map[string]contact{"reads fail": {confirmed: start, announced: now}, "writes fail": {confirmed: now, announced: start}} {
			m := (&Primary{host: &host.Host{}, keeper: &failover.Keeper{}}).newMonitor(&replica.Epoch{})
			m.contact = c
			if err := m.outage(child.Pause{}, now); (err != nil) != want {
				t.Errorf("%s, after %s: %v", name, after, err)
			}
		}
	}
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
