package primary

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/bypass"
	"github.com/holdfast-db/holdfast/internal/sqlite/capture"
	"github.com/holdfast-db/holdfast/internal/sqlite/commitlog"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/gate"
	"github.com/holdfast-db/holdfast/internal/sqlite/guard"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sqlite/shipping"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	// bypassBacklog is how many commits that have not waited may queue for a look. Later ones get none.
	bypassBacklog = 64
	// lastCommitsLimit is how long a stop waits for the standby to get the commits of other programs.
	lastCommitsLimit = 500 * time.Millisecond
)

var errUnsupervised = errors.New("it runs without --exec")

func (p *Primary) newSender(lease time.Duration) *shipping.Sender {
	if p.Automatic { // the other commands cannot pause their application, so it must not depend on a short lease
		lease = failover.LinkLease(lease)
	}
	return shipping.NewSender(shipping.Config{
		Replica: p.Replica, Clock: p.Clock, Log: p.Log, Instance: p.Dir.Owner.Instance, Lease: p.Lease, LinkLease: lease,
		Secure: func(ctx context.Context) (replica.Position, error) { return p.current.Load().secured(ctx) },
		RequireNoClaim: func(ctx context.Context) error {
			m, began := p.current.Load(), time.Now()
			next, err := p.Replica.Successor(ctx, m.Epoch)
			if err != nil || next == nil {
				return err
			}
			m.checkedClaims(m.life, next, began, nil)
			return replica.ErrClaimLost
		},
		Replace: func(d *commitlog.Disagreement) uint64 {
			m := p.current.Load()
			m.requestRepair(fmt.Errorf("the standby cannot verify its commit log: %w", d))
			return m.Epoch.Number
		},
		Epoch: func() uint64 { return p.current.Load().Epoch.Number },
		Changed: func() {
			if m := p.current.Load(); m != nil {
				m.beatNow.Send()
				m.hostsNow.Send()
			}
		},
	})
}

// firstHeartbeat stores that there is no standby, writes the run's first heartbeat, and returns another host's claim if there is one.
func (p *Primary) firstHeartbeat(ctx context.Context, t Tenure, report func() replica.Heartbeat) (*replica.Epoch, error) {
	if err := p.sender.Reset(ctx); err != nil {
		return nil, err
	}
	return p.keeper.Enter(ctx, t.Epoch, t.Alone && p.mayBeAlone(), report)
}

// startStream follows the first heartbeat, which makes the commit log of the last primary useless.
func (p *Primary) startStream() {
	p.Newcomer.Store(false)
	p.Receiver.Discard()
	if p.Exec == "" {
		p.sender.Start(nil)
		return
	}
	if p.Async {
		p.sender.Protect(shipping.Gate, shipping.ErrAsynchronous)
	}
	p.sender.Start(p.writer.Capture())
}

// Admit returns once a write of the application may continue. See gate.Admit.
func (p *Primary) Admit(w gate.Write) bool {
	if w.Move == nil {
		return p.sender.Admit(w)
	}
	p.beforeMove(*w.Move)
	_, isReplicated := p.tree.NameOf(w.Move.To)
	return !isReplicated || w.Move.From != "" || p.sender.Admit(w)
}

// Confirm returns once the standby, if there is one, has every commit so far. It reports false if ctx or the run ends first.
func (p *Primary) Confirm(ctx context.Context) bool { return p.sender.Confirm(ctx) }

// describeLink is the part of a heartbeat that tells the standbys where to connect.
func (p *Primary) describeLink() *replica.Link {
	l := &replica.Link{Addresses: p.LinkAddresses, Key: p.LinkKey}
	p.sender.Describe(l)
	if p.Exec == "" {
		l.Unprotected = errUnsupervised.Error()
	}
	return l
}

// stopStream follows the application's end.
func (p *Primary) stopStream() {
	ctx, cancel := context.WithTimeout(context.Background(), lastCommitsLimit)
	defer cancel()
	p.sender.Confirm(ctx)
	p.sender.Stop()
}

// execServer admits the writes of a command that `holdfast sqlite exec` runs, until this host stops being the primary.
func (p *Primary) execServer() func(net.Conn) {
	admitting := p.sender.Admitting()
	if admitting == nil || admitting.Err() != nil {
		return nil
	}
	return func(conn net.Conn) {
		defer context.AfterFunc(admitting, func() { _ = conn.Close() })()
		gate.ServeRelay(conn, p.Admit)
	}
}

// Capture returns the source of the stream.
func (w localWriter) Capture() shipping.Source {
	w.capture = capture.New(capture.Config{
		Root: w.Shown, Directory: w.Directory != nil, Tree: w.tree, IsBackupWrite: w.isBackupWrite,
		Bypassed:     func(c bypass.Commit) { routine.Offer(w.bypasses, c) },
		Unreplicable: func() error { return w.current.Load().files.unreplicable() },
		Cover:        func(gap error) { w.sender.Protect(shipping.Coverage, gap) },
		Members:      func() []string { return w.current.Load().memberNames() },
		Member:       func(name string) *dbfile.DB { return w.current.Load().memberDB(name) },
	})
	return w.capture
}

func (m *Monitor) memberNames() (names []string) {
	if m.files == nil {
		return []string{""}
	}
	for _, f := range m.files.list() {
		names = append(names, f.name)
	}
	return names
}

func (m *Monitor) memberDB(name string) (db *dbfile.DB) {
	if m.files == nil {
		return m.p.DB
	}
	m.files.update(func() {
		if f := m.files.members[name]; f != nil {
			db = f.DB
		}
	})
	return db
}

// watchBypasses says when commits of the application itself may pass no gate. It returns when that has exited.
func (w localWriter) watchBypasses(app *guard.Application, exited <-chan struct{}) {
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		<-exited
		cancel()
	}()
	gated := w.capture.Gated()
	isProven := func() bool { return w.capture.Gated() > gated }
	awaitProof := func(gap error) (proven bool) {
		w.sender.Protect(shipping.Gate, gap)
		if proven = wait.Until(ctx, failover.PingPeriod, isProven) == nil; proven {
			w.sender.Protect(shipping.Gate, nil)
		}
		return proven
	}
	if delegate := guard.Delegate(w.Exec); delegate != "" {
		awaitProof(fmt.Errorf("%s may start the application outside holdfast, and no commit has passed the gate yet: run the application itself in --exec", delegate))
	}
	detector := bypass.Detector{
		IsApplication: app.Includes, Commits: w.bypasses, Proven: isProven,
		Databases: func() []*dbfile.DB { return slices.Collect(maps.Values(w.current.Load().databases())) },
	}
	err := detector.Run(ctx, func(f *bypass.Finding) bool {
		if f.Unsure {
			return awaitProof(f)
		}
		w.sender.Protect(shipping.Gate, f)
		return false
	})
	if err != nil {
		w.sender.Protect(shipping.Gate, err)
	}
}
