package node

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/bootstrap"
	"github.com/holdfast-db/holdfast/internal/node/commands"
	"github.com/holdfast-db/holdfast/internal/node/depcheck"
	"github.com/holdfast-db/holdfast/internal/node/images"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/latch"
	"github.com/holdfast-db/holdfast/internal/node/membersync"
	"github.com/holdfast-db/holdfast/internal/node/observe"
	"github.com/holdfast-db/holdfast/internal/node/orchestrator"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/profile"
	"github.com/holdfast-db/holdfast/internal/node/quorum"
	"github.com/holdfast-db/holdfast/internal/node/recovery"
	"github.com/holdfast-db/holdfast/internal/node/rollback"
	"github.com/holdfast-db/holdfast/internal/node/status"
	"github.com/holdfast-db/holdfast/internal/node/store"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/node/upgrade"
)

// assemble creates the parts without starting them.
func (a *agent) assemble(mux *transport.Mux, identity *pki.LiveIdentity, progress *recovery.Progress) error {
	p, conf := a.Process, identity.TLS()
	timers := profile.Of(a.Config).RaftTimers()
	flush, err := quorum.FlushTime(a.VoterDir())
	if err != nil {
		return fmt.Errorf("probe the disk of %s: %w", a.Config.State, err)
	}
	wide := timers.Widen(flush)
	if wide != timers {
		a.Log.Warn("slow fsync on the state disk; increasing timeouts", "flush", flush, "heartbeat", wide.Heartbeat)
	}
	a.Timing = profile.Of(a.Config).Timing(flush, a.Config.Timing)
	a.obs = observe.New(a.Self, a.Config.State, a.Alarms, a.Log)
	a.connect(mux, conf)
	a.store = store.New(p, a.client, a.peers.Formats, 2*wide.Election)
	ask := func(ctx context.Context) (cluster.Membership, []*api.Local, []error) { return a.status.AskAll(ctx) }
	a.pages = &pageLink{Process: p, obs: a.obs, client: a.client, askAll: ask}
	a.history = newHistoryLink(p, a.obs, a.client)
	a.archive = &archiveLink{Process: p, obs: a.obs, client: a.client, store: a.store, pages: a.pages, describe: a.describe}
	if !a.Member.Witness {
		c, rebuilds := a.InstanceConfig(), &rebuilds{p, a.obs, a.pages}
		c.Credential, c.Copies, c.Remade, c.Seed = (&credentials{client: a.client}).get, rebuilds.copies, rebuilds.done, a.archive.seed
		c.CheckSource, c.Suspect = rebuilds.checkSource, a.pages.suspect
		c.Repair = func(ctx context.Context, of cluster.NodeID, request io.Reader) (io.ReadCloser, error) {
			return a.client.Stream(ctx, of, a.AddressOf(of), transport.PathRepair, request)
		}
		c.LogLine, c.ArchivedWAL, c.PlanReplay = a.pages.observeLog, a.archive.readWAL, a.archive.planReplay
		c.LinkSet, c.Zeroed = a.openLinkSet, a.pages.recordZeroed
		a.images = images.New(p, a.obs, ask)
		c.Images = a.images
		if a.inst, err = instance.New(c); err != nil {
			return err
		}
		a.pages.assemble(a.inst)
		if err := a.archive.assemble(a.inst); err != nil {
			return err
		}
	}
	a.indexes = newIndexLink(a.history, a.inst)
	a.host, a.proxies = newHostServices(p, identity, a.inst), newProxyLink(a, identity)
	a.rotator = rotator{a, identity, mux}
	a.reload = &reloader{Process: p, host: a.host, inst: a.inst, archive: a.archive}
	a.assembleOperations(progress)
	a.store.CheckSystem = a.startup.CheckSystem
	a.store.OpenVoter = func(voter uint64, fresh bool, founders []quorum.Voter) (*quorum.Node, error) {
		if fresh { // from now on, a missing epoch file means that state was lost
			if err := a.startup.SavePromise(0); err != nil {
				return nil, err
			}
		}
		extra := a.store.ExtraTime()
		return quorum.Open(quorum.Options{
			Dir: a.VoterDir(), ID: voter, Fresh: fresh, Founders: founders, Address: a.Member.Address, AddressOf: a.members.VoterAddress, Listener: mux.Listen(transport.Raft),
			Dial: a.dialRaft, IsMember: a.IsMember, IsAt: a.IsAt, TLS: conf, Timers: timers.Extend(extra), Eager: extra > 0 || a.Options.AllRestart, Flush: flush, Reserve: quorum.DefaultReserve, Log: a.Log,
		})
	}
	return nil
}

// assembleOperations creates the parts that report on the cluster and change it. A closure here
// refers to a part that is created later.
func (a *agent) assembleOperations(progress *recovery.Progress) {
	p, backups, hub := a.Process, a.archive.backups, a.proxies.hub
	a.undo = a.newUndoService()
	a.patcher = a.newPatcher()
	a.collations = depcheck.New(p, a.obs, a.client, a.inst)
	a.status = status.New(p, a.obs, a.store, a.client, a.inst, status.Sources{
		Backups: backups, Pages: a.pages.check, Disks: a.host.disks, Hook: a.host.hook, Proxies: hub,
		Certificates: a.host.certs.List, Collations: a.collations.Uses, Unlogged: a.collations.Unlogged, PendingEdits: a.reload.pendingEdits,
		RecoveryAbandoned: progress.LastAbandoned, Flushing: func() bool { return a.upgrade.Flushing() },
		Restored:       func() *api.RestoredCopy { return a.rollback.Restored() },
		SwitchesOver:   func() bool { return a.admin.WillSwitchOverForDamage() },
		InvalidIndexes: a.collations.InvalidIndexes,
		Undone:         a.undo.Last,
		Packages:       a.patcher.Report,
	})
	a.reload.notify = a.status.Notifications
	a.members = membersync.New(p, a.obs, a.store, a.client, a.peers, a.inst, func() (change.Founder, bool) { return a.startup.Founder() })
	a.recovery = recovery.New(p, a.obs, a.store, a.client, a.inst, backups, progress)
	a.startup = bootstrap.New(p, a.obs, a.store, a.client, a.inst, backups, a.members, a.recovery)
	var latches []*latch.Alarm
	if !a.Member.Witness {
		latches = append(a.images.Latches(), a.pages.check.RowsLost, a.startup.Differs)
	}
	a.admin = commands.New(p, a.obs, a.store, a.client, a.inst, commands.Parts{
		Status: a.status, Recovery: a.recovery, Backups: backups, Proxies: hub, Latches: latches,
		PeerFormats: a.peers.Formats, ProbeLink: a.probeLink, FlushArchive: a.archive.flushArchive,
	})
	a.imports = newImporter(p, a.obs, a.client)
	a.upgrade = upgrade.New(p, a.obs, a.store, a.client, a.inst, upgrade.Parts{
		Status: a.status, Backups: backups, Proxies: hub, Imports: a.imports,
		Config: a.reload.config, HasDamagedPages: a.pages.damaged, FlushArchive: a.archive.flushArchive,
	})
	a.rollback = rollback.New(p, a.obs, a.store, a.client, a.inst, rollback.Parts{Status: a.status, Backups: backups, Proxies: hub, Importing: a.imports.Active})
}

func (a *agent) connect(mux *transport.Mux, conf *tls.Config) {
	order, addresses := a.PeersOf(a.Roster.Current())
	a.client = transport.NewClient(a.Self, order, addresses, conf)
	a.peers = transport.NewPeers(a.Self, addresses, conf, a.Log, a.Tell)
	a.client.IsMember, a.peers.IsMember = a.IsMember, a.IsMember
	a.client.Dial, a.peers.Resolve = a.peers.Dial, a.Platform().Resolve
	if platform, ok := a.Platform().(orchestrator.WithRelocation); ok {
		a.peers.Relocate = platform.Relocate
	}
	a.peers.Handshake = transport.Handshake{ProcessID: a.ID, Since: a.Started.UnixNano(), Format: store.Format}
	a.peers.AllowCallBacks(mux)
	a.peers.OnCallBack = a.RequestLinkCheck
	a.peers.Accept = func(h transport.Handshake) bool {
		return !a.Lineage.Get().Differs(change.Lineage{Born: h.Born}) && a.Roster.Current().CompareJoins(h.Joins) == 0
	}
	a.peers.OnDuplicate = func(by cluster.NodeID) {
		a.Cancel(fmt.Errorf("%w: %s reports that another agent named %s is already running: stop it, or give this host its own name and certificate", process.ErrRefused, by, a.Self))
	}
}

func (a *agent) dialRaft(ctx context.Context, address string) (net.Conn, error) {
	return a.peers.Dial(ctx, address, transport.Raft)
}

// linkSetStall is how long a standby waits for the next bytes.
const linkSetStall = 15 * time.Second

func (a *agent) openLinkSet(ctx context.Context, of cluster.NodeID) (io.ReadCloser, error) {
	return a.client.Download(ctx, of, transport.PathLinkSet, linkSetStall)
}

func (a *agent) disassemble() {
	a.peers.Close()
	a.store.Close()
	if a.inst != nil {
		if err := a.inst.Close(); err != nil {
			a.Log.Warn("cannot close the Postgres manager", "error", err)
		}
	}
}
