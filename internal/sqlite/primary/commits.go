package primary

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/bypass"
	"github.com/holdfast-db/holdfast/internal/sqlite/commitlog"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/gate"
	"github.com/holdfast-db/holdfast/internal/sqlite/guard"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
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
	if p.host.Automatic { // the other commands cannot pause their application, so it must not depend on a short lease
		lease = failover.LinkLease(lease)
	}
	return shipping.NewSender(shipping.Config{
		Replica: p.host.Replica, Clock: p.host.Clock, Log: p.host.Log, Instance: p.host.Dir.Owner.Instance, Lease: p.Lease, LinkLease: lease,
		Secure: func(ctx context.Context) (replica.Position, error) { return p.monitor.Load().secured(ctx, false) },
		RequireNoClaim: func(ctx context.Context) error {
			m, began := p.monitor.Load(), time.Now()
			next, err := p.host.Replica.Successor(ctx, m.epoch)
			if err != nil || next == nil {
				return err
			}
			m.checkedClaims(m.life, next, began, nil)
			return replica.ErrClaimLost
		},
		Replace: func(d *commitlog.Disagreement) uint64 {
			epoch := p.Epoch().Number // first, because the next one may follow at once
			p.writer.RequestRepair(fmt.Errorf("the standby cannot verify its commit log: %w", d))
			return epoch
		},
		Accept: p.accept,
		Epoch:  func() uint64 { return p.monitor.Load().epoch.Number },
		Changed: func() {
			if m := p.monitor.Load(); m != nil {
				m.beatNow.Send()
				m.hostsNow.Send()
			}
		},
	})
}

// startShipping follows the first heartbeat, which makes the commit log of the last primary useless.
func (p *Primary) startShipping() {
	p.host.Newcomer.Store(false)
	p.host.Receiver.Discard()
	if p.host.Exec == "" {
		p.sender.Start(nil)
		return
	}
	if p.host.Async {
		p.sender.Protect(shipping.Gate, shipping.ErrAsynchronous)
	}
	p.source = p.writer.Capture()
	p.sender.Start(p.source)
}

// Admit is the path of a commit. It returns once a write of the application may continue. See gate.Admit.
func (p *Primary) Admit(w gate.Write) bool {
	if files := p.captured.Load(); files != nil {
		files.AwaitIntact(p.sender.Admitting(), w)
	}
	session, mayPass := p.sender.AwaitLease()
	if !mayPass || p.source == nil {
		return mayPass
	}
	ticket := p.source.Record(session, w)
	return session.Redeem(ticket)
}

// Confirm returns once the standby, if there is one, has every commit so far. It reports false if ctx or the run ends first.
func (p *Primary) Confirm(ctx context.Context) bool { return p.sender.Confirm(ctx) }

// describeLink is the part of a heartbeat that tells the standbys where to connect.
func (p *Primary) describeLink() *replica.Link {
	l := &replica.Link{Addresses: p.host.LinkAddresses, Key: p.host.LinkKey}
	p.sender.Describe(l)
	if p.host.Exec == "" {
		l.Unprotected = errUnsupervised.Error()
	}
	return l
}

// stopShipping follows the application's end.
func (p *Primary) stopShipping() {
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

// watchBypasses says when commits of the application itself may pass no gate. It returns when that has exited.
func (w *localWriter) watchBypasses(app *guard.Application, exited <-chan struct{}) {
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		<-exited
		cancel()
	}()
	gated := w.capture.Gated()
	isProven := func() bool { return w.capture.Gated() > gated }
	awaitProof := func(gap error) (proven bool) {
		w.primary.sender.Protect(shipping.Gate, gap)
		if proven = wait.Until(ctx, failover.PingPeriod, isProven) == nil; proven {
			w.primary.sender.Protect(shipping.Gate, nil)
		}
		return proven
	}
	if delegate := guard.Delegate(w.Host.Exec); delegate != "" {
		awaitProof(fmt.Errorf("%s may start the application outside holdfast, and no commit has passed the gate yet: run the application itself in --exec", delegate))
	}
	detector := bypass.Detector{
		IsApplication: app.Includes, Commits: w.bypasses, Proven: isProven,
		Databases: w.Connections,
	}
	err := detector.Run(ctx, func(f *bypass.Finding) bool {
		if w.InPlace() != nil { // a deleted WAL explains it, and only the standby has the last commits
			return true
		}
		if f.Unsure {
			return awaitProof(f)
		}
		w.primary.sender.Protect(shipping.Gate, f)
		return false
	})
	if err != nil {
		w.primary.sender.Protect(shipping.Gate, err)
	}
}
