// Package node is the agent of one host of a cluster. It feeds events to the decision core
// in package cluster and carries out its effects. See DESIGN.md.
package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strconv"

	"github.com/holdfast-db/holdfast/internal/node/bootstrap"
	"github.com/holdfast-db/holdfast/internal/node/commands"
	"github.com/holdfast-db/holdfast/internal/node/depcheck"
	"github.com/holdfast-db/holdfast/internal/node/guard"
	"github.com/holdfast-db/holdfast/internal/node/images"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/membersync"
	"github.com/holdfast-db/holdfast/internal/node/observe"
	"github.com/holdfast-db/holdfast/internal/node/patcher"
	"github.com/holdfast-db/holdfast/internal/node/pgimport"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/recovery"
	"github.com/holdfast-db/holdfast/internal/node/rollback"
	"github.com/holdfast-db/holdfast/internal/node/sdnotify"
	"github.com/holdfast-db/holdfast/internal/node/server"
	"github.com/holdfast-db/holdfast/internal/node/setaside"
	"github.com/holdfast-db/holdfast/internal/node/status"
	"github.com/holdfast-db/holdfast/internal/node/store"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/node/undojob"
	"github.com/holdfast-db/holdfast/internal/node/upgrade"
)

// UnguardedEnv names the environment variable that disables the guard process. It is
// for supervisors that stop Postgres themselves, such as `cluster demo`.
const UnguardedEnv = "HOLDFAST_UNGUARDED"

// agent assembles the parts. Each part owns its state and names the parts that it uses.
type agent struct {
	*process.Process
	obs        *observe.Observations
	peers      *transport.Peers
	client     *transport.Client
	store      *store.Store
	inst       *instance.Instance // nil on a witness
	archive    *archiveLink
	pages      *pageLink
	undo       *undojob.Service
	history    *historyLink
	indexes    *indexLink
	images     *images.Watcher // nil on a witness
	host       *hostServices
	members    *membersync.Syncer
	startup    *bootstrap.Bootstrapper
	recovery   *recovery.Recoverer
	status     *status.Reporter
	reload     *reloader
	rotator    rotator
	admin      *commands.Admin
	proxies    *proxyLink
	upgrade    *upgrade.Upgrader
	rollback   *rollback.Runner
	imports    *pgimport.Runner
	collations *depcheck.Watcher
	patcher    *patcher.Patcher // nil unless the server is a Debian package
}

// Run runs the agent until ctx ends. Postgres keeps running.
func Run(ctx context.Context, o process.Options) error {
	if err := setaside.Finish(ctx, o); err != nil {
		return err
	}
	if err := CheckDirectory(ctx, o); err != nil {
		return err
	}
	progress := &recovery.Progress{}
	for {
		err := runOnce(ctx, &o, progress)
		if restarts(err) && o.Notify != nil {
			o.Notify(sdnotify.Restarting)
		}
		if y, ok := errors.AsType[*setaside.Yield](err); ok {
			err = setaside.Begin(ctx, o, y)
		}
		if c, ok := errors.AsType[*upgrade.ReleaseChange](err); ok {
			err = upgrade.SwitchRelease(ctx, &o, *c)
		}
		o.AllRestart = errors.Is(err, rollback.ErrElected)
		if o.AllRestart {
			err = rollback.Install(ctx, o)
		} else {
			o.ArchivedTo = ""
		}
		switch {
		case errors.Is(err, process.ErrRemoved):
			return guard.StopRemoved(ctx, o, err)
		case !errors.Is(err, process.ErrRestart):
			return err
		}
	}
}

// restarts reports whether the agent starts again within its process after a run has ended with cause.
func restarts(cause error) bool {
	_, yields := errors.AsType[*setaside.Yield](cause)
	_, switchesRelease := errors.AsType[*upgrade.ReleaseChange](cause)
	return yields || switchesRelease || errors.Is(cause, rollback.ErrElected) || errors.Is(cause, process.ErrRestart)
}

// runOnce runs one process. It leaves a reloaded configuration in o for the next.
func runOnce(ctx context.Context, o *process.Options, progress *recovery.Progress) error {
	p, err := process.New(*o)
	if err != nil {
		return err
	}
	identity, err := p.LoadIdentity()
	if err != nil {
		return err
	}
	ctx, p.Cancel = context.WithCancelCause(ctx)
	p.Ctx = ctx
	var cleanups []func()
	defer func() {
		p.Cancel(nil)
		for _, cleanup := range slices.Backward(cleanups) {
			cleanup()
		}
	}()
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", p.Config.BindAddress(p.Member.Address))
	if err != nil {
		return fmt.Errorf("listen for the other agents: %w", err)
	}
	mux := transport.NewMux(l)
	a := &agent{Process: p}
	cleanups = append(cleanups, func() {
		_ = mux.Close()
		p.Work.Wait()
		a.startup.Close()
	})
	if err := a.assemble(mux, identity, progress); err != nil {
		return err
	}
	cleanups = append(cleanups, a.disassemble, func() { o.Config, o.ArchivedTo = a.reload.config(), a.archive.archivedTo() })
	a.host.run(ctx)
	a.Work.Go(func() { a.proxies.hub.Serve(ctx, mux.Listen(transport.Proxies)) })
	cleanups = append(cleanups, server.ListenPeers(p, mux, identity.TLS(), a.host.certs, a.peerRoutes()))
	stopAdmin, err := server.ListenAdmin(p, a.adminRoutes())
	if err != nil {
		return err
	}
	cleanups = append(cleanups, stopAdmin)
	if err := guard.Await(p.Config.Run); err != nil {
		return err
	}
	if a.inst != nil && a.inst.OnAnotherPort() {
		a.Log.Info("restarting Postgres, because its port has changed")
		if err := a.inst.StopCleanly(ctx, postmaster.FastStopTimeout); err != nil {
			a.Log.Warn("cannot stop Postgres cleanly", "error", err)
		}
	}
	stopHealth, err := server.ListenHealth(p, a.obs, a.store, a.status)
	if err != nil {
		return err
	}
	cleanups = append(cleanups, stopHealth)
	a.Work.Go(func() { a.status.Notifications.Run(ctx) })
	if err := a.listenReplication(ctx); err != nil {
		return err
	}
	disk, err := a.startup.Run(ctx)
	if err != nil {
		return err
	}
	a.peers.Handshake.Born, a.peers.Handshake.Joins = a.Lineage.Get().Born, a.Roster.Current().JoinsOnly()
	a.peers.Start(mux.Listen(transport.Messages))
	ctl := control{p, a.obs, a.store, a.inst, a.reload, make(chan struct{}, 1)}
	a.Work.Go(func() { a.store.RecordFormat(ctx, a.obs) })
	a.Work.Go(func() { a.members.Run(ctx) })
	if a.images != nil {
		go a.images.Run(ctx, disk.Promise) // the disk may hang
	}
	if a.inst != nil {
		a.Work.Go(func() { a.history.record(ctx, a.inst, a.status.Local) })
		a.Work.Go(func() { a.indexes.count(ctx) })
	}
	a.Work.Go(func() { a.imports.Run(ctx) })
	a.Work.Go(func() { a.upgrade.Run(ctx) })
	a.Work.Go(func() { a.rollback.Run(ctx) })
	a.Work.Go(func() { a.collations.Run(ctx) })
	a.Work.Go(func() { a.admin.SwitchOverForDamage(ctx) })
	if a.patcher != nil {
		go a.patcher.Run(ctx) // the disk may hang
	}
	a.Work.Go(func() { a.reload.applyHeldRules(ctx); a.reload.watchNodeFile(ctx) })
	a.Work.Go(func() { a.Platform().Run(ctx, ctl) })
	return newEventLoop(a, ctl.roleWake).run(ctx, disk)
}

// listenReplication serves postgres.replication_port until ctx ends.
func (a *agent) listenReplication(ctx context.Context) error {
	port := a.Config.Postgres.ReplicationPort
	if a.inst == nil || port == 0 {
		return nil
	}
	host, _ := process.SplitAddress(a.Config.BindAddress(a.Member.Postgres))
	l, err := new(net.ListenConfig).Listen(ctx, "tcp", net.JoinHostPort(host, strconv.Itoa(port)))
	if err != nil {
		return a.Config.At("postgres.replication_port", err)
	}
	a.Work.Go(func() { a.inst.Gateway().Serve(ctx, l) })
	return nil
}
