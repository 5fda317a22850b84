// Package bootstrap takes a node from its disk to the point where the core can run: it creates a
// cluster, joins one, or resumes as a member.
package bootstrap

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/latch"
	"github.com/holdfast-db/holdfast/internal/node/lineage"
	"github.com/holdfast-db/holdfast/internal/node/membersync"
	"github.com/holdfast-db/holdfast/internal/node/observe"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/quorum"
	"github.com/holdfast-db/holdfast/internal/node/recovery"
	"github.com/holdfast-db/holdfast/internal/node/store"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Bootstrapper carries out the start that package change decides on.
type Bootstrapper struct {
	// Differs is up while a restored cluster's differences from the old one are not acknowledged.
	Differs *latch.Alarm

	proc     *process.Process
	obs      *observe.Observations
	store    *store.Store
	client   *transport.Client
	members  *membersync.Syncer
	recovery *recovery.Recoverer
	inst     *instance.Instance
	backups  *backup.Service

	promises      *promises
	inherited     *cluster.Settings // see inheritSettings
	mode          string            // see chooseMode
	modeIsDefault bool              // likewise

	mu        sync.Mutex
	inspected *change.Founder // the disk as found at startup
}

// New returns a Bootstrapper. inst and backups are nil on a witness.
func New(p *process.Process, obs *observe.Observations, state *store.Store, client *transport.Client, inst *instance.Instance, backups *backup.Service, members *membersync.Syncer, rec *recovery.Recoverer) *Bootstrapper {
	return &Bootstrapper{Differs: newDiffersAlarm(p), proc: p, obs: obs, store: state, client: client, inst: inst, backups: backups, members: members, recovery: rec}
}

// SavePromise makes the minimum epoch durable. Run opens its file.
func (b *Bootstrapper) SavePromise(e cluster.Epoch) error { return b.promises.save(e) }

// Close closes the file of the minimum epoch. b may be nil.
func (b *Bootstrapper) Close() {
	if b != nil && b.promises != nil {
		_ = b.promises.close() // every write was flushed
	}
}

// Run returns what the disk holds once the node is a member.
func (b *Bootstrapper) Run(ctx context.Context) (d cluster.Disk, err error) {
	defer b.obs.SetStartup("")
	go b.watchDiffersAlarm(ctx)
	if b.promises, d.HasPromise, err = openPromise(b.proc.Config.State); err != nil {
		return d, err
	}
	d.Promise = b.promises.epoch
	if d.Recovering, err = b.recovery.Resume(ctx, d.Promise); err != nil {
		return d, err
	}
	if err := b.Inspect(&d); err != nil {
		return d, err
	}
	switch {
	case b.proc.MemberID != "":
		return d, b.members.Join(ctx, d)
	case !change.IsBlank(d):
		return d, nil
	}
	choice, err := b.awaitFounders(ctx)
	switch {
	case err != nil:
		return d, err
	case choice == change.Finish && b.IsFirstNode(): // the event loop calls ResumeInitialState
		return d, nil
	case choice != change.Bootstrap:
		return d, b.refuseForeignData()
	}
	d.Voter, d.HasVoter, d.HasPromise, d.VoterIndex = lineage.FounderID(b.proc.CA, b.proc.Config.Node), true, true, 1
	if err := b.bootstrapRaft(d.Voter); err != nil {
		return d, err
	}
	if b.IsFirstNode() {
		d.Incarnation, err = b.ensureInitialState(ctx)
	}
	return d, err
}

// Inspect reads the Raft files and the data directory's identity.
func (b *Bootstrapper) Inspect(d *cluster.Disk) error {
	held, err := quorum.Inspect(b.proc.VoterDir())
	if errors.Is(err, quorum.ErrDamaged) {
		b.proc.Log.Error("Raft log is unreadable; moving it away and rejoining as a new voter", "error", err)
		held = quorum.Held{}
		_, err = quorum.PutAside(b.proc.VoterDir())
	}
	if err != nil {
		return fmt.Errorf("inspect the Raft log: %w", err)
	}
	d.Voter, d.HasVoter, d.VoterIndex = held.Voter, held.Voter != 0, held.Last
	last, err := b.store.LoadLogged()
	if err != nil {
		return fmt.Errorf("read the end of the Raft log: %w", err)
	}
	d.Learners = last.Learners()
	if b.inst != nil {
		d.Incarnation = b.inst.Incarnation()
		mayAdoptData := b.IsFirstNode() && last.Version == 0
		if d.Incarnation == 0 && !mayAdoptData {
			if err := b.refuseForeignData(); err != nil {
				return err
			}
		}
		if err := lineage.RecordOrigin(b.proc.Config); err != nil {
			return err
		}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.inspected = &change.Founder{Node: b.proc.Config.Node, Voter: d.Voter, Last: d.VoterIndex, HasData: d.Incarnation != 0, Objection: lineage.EarlierDatabase(b.proc.Config, b.proc.CA)}
	return nil
}

// Founder returns what this node tells a blank founder. ok is false until the disk has been inspected.
func (b *Bootstrapper) Founder() (f change.Founder, ok bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.inspected == nil {
		return f, false
	}
	return *b.inspected, true
}

// IsFirstNode reports whether this node creates the cluster's first data directory.
func (b *Bootstrapper) IsFirstNode() bool {
	return FirstNode(b.proc.Config) == b.proc.Config.Node && b.proc.MemberID == "" && b.proc.Roster.Current().Version == 0
}

// refuseForeignData refuses a data directory that this agent did not create. A clone would replace it.
func (b *Bootstrapper) refuseForeignData() error {
	if b.inst == nil {
		return nil
	}
	entries, err := os.ReadDir(b.proc.Config.Postgres.Data)
	if errors.Is(err, os.ErrNotExist) || err == nil && len(entries) == 0 {
		return nil
	}
	if err != nil {
		return fmt.Errorf("inspect the data directory: %w", err)
	}
	return fmt.Errorf("%w: %s is not empty and was not created by this agent: move it away or change postgres.data; this node then clones the primary", process.ErrRefused, b.proc.Config.Postgres.Data)
}

// ServeFounding answers transport.PathFounding.
func (b *Bootstrapper) ServeFounding(ctx context.Context, _ cluster.Identity, _ struct{}) (change.Founder, error) {
	f, ok := b.Founder()
	if !ok {
		return f, errors.New("local state has not been inspected yet")
	}
	f.Voter = cmp.Or(b.store.VoterID(), f.Voter)
	f.Version = max(b.obs.Latest().ClusterState.Version, b.store.Logged().Version)
	if n := b.store.Voter(); n != nil && f.Version == 0 && f.Last > 1 {
		ctx, cancel := context.WithTimeout(ctx, store.PeerTimeout)
		defer cancel()
		v, err := n.Read(ctx)
		f.Version, f.Unwritten = v.Version, err == nil && v.Version == 0
	}
	return f, nil
}

// blockedBootstrapRetry is the time between checks while something objects to a bootstrap.
const blockedBootstrapRetry = 3 * time.Second

// awaitFounders waits until a blank node may bootstrap, or has found a cluster to rejoin.
func (b *Bootstrapper) awaitFounders(ctx context.Context) (change.Startup, error) {
	if len(b.client.Peers()) == 0 { // if the cluster has grown, its members make contact meanwhile
		wait.Sleep(ctx, 2*membersync.Interval)
	}
	self, _ := b.Founder()
	for reported := ""; ; {
		b.members.ExchangeWithSilent(ctx)
		if err := b.members.MeetContacts(ctx); err != nil {
			return change.Wait, err
		}
		others := b.askFounders(ctx)
		choice, reason := change.DecideStartup(b.proc.Roster.Current(), others, self.Objection)
		if choice == change.Bootstrap {
			err := b.proc.Platform().CheckBootstrap(ctx)
			if err == nil {
				err = checkOwnArchiveUnused(ctx, b.proc.Config, b.IsFirstNode())
			}
			if err != nil {
				choice, reason = change.DecideStartup(b.proc.Roster.Current(), others, err.Error())
			} else {
				choice, reason = change.DecideStartup(b.proc.Roster.Current(), others, "") // a member may have made contact
			}
		}
		pause := 200 * time.Millisecond
		switch {
		case ctx.Err() != nil:
			return change.Wait, context.Cause(ctx)
		case choice != change.Wait && choice != change.Refuse:
			return choice, nil
		case choice == change.Refuse:
			pause = blockedBootstrapRetry
			if reason != reported {
				b.reportObjection(reason)
			}
		case reason != reported:
			b.proc.Log.Info("waiting for the other members to bootstrap or join the cluster", "missing", reason)
			b.proc.Options.Notify("STATUS=waiting for " + reason + " to bootstrap the cluster")
			b.obs.SetStartup("waiting for these members to bootstrap or rejoin the cluster: " + reason)
		}
		reported = reason
		select {
		case <-ctx.Done():
		case <-b.members.Woken():
		case <-time.After(pause):
		}
	}
}

func (b *Bootstrapper) reportObjection(reason string) {
	b.proc.Log.Error("not creating a new cluster", "error", reason)
	b.proc.Options.Notify("STATUS=not creating a new cluster: see `holdfast status`")
	b.obs.SetStartup("not creating a new cluster: " + reason)
}

// askFounders asks the other members in node.yaml what they hold.
func (b *Bootstrapper) askFounders(ctx context.Context) (others []change.Founder) {
	for _, m := range b.proc.Config.Members {
		if m.Name == b.proc.Config.Node {
			continue
		}
		each, cancel := context.WithTimeout(ctx, time.Second)
		f := change.Founder{Node: m.Name}
		err := b.client.Post(each, cluster.NodeID(m.Name), transport.PathFounding, struct{}{}, &f)
		f.Silent = api.ShortError(err)
		cancel()
		others = append(others, f)
	}
	return others
}

// bootstrapRaft writes the first Raft entry, which lists all members of node.yaml, and starts the voter.
func (b *Bootstrapper) bootstrapRaft(id uint64) error {
	var all []quorum.Voter
	for _, m := range b.proc.Config.Members {
		all = append(all, quorum.Voter{ID: lineage.FounderID(b.proc.CA, m.Name), Address: m.Address})
	}
	b.members.BetweenMeetings(func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.inspected.Voter = id
	})
	if b.proc.Roster.Current().Version > 0 { // a list was adopted before the voter counted
		return process.ErrRestart
	}
	n, err := b.store.OpenVoter(id, true, all)
	if err != nil {
		return fmt.Errorf("create the Raft log: %w", err)
	}
	b.obs.SetStartup("")
	b.store.UseVoter(n, id)
	b.proc.Log.Info("bootstrapped Raft", "voter", id)
	return nil
}

// CheckSystem refuses a data directory whose system identifier is not the cluster's.
func (b *Bootstrapper) CheckSystem(system string) {
	if b.inst == nil || b.inst.Incarnation() == 0 || b.inst.HasOtherMajor() {
		return
	}
	have, _, err := b.inst.Identity(b.proc.Ctx)
	if err != nil || system == "" || have == system {
		return
	}
	b.proc.Cancel(fmt.Errorf("%w: %s belongs to another cluster (system identifier %s, expected %s): correct postgres.data. "+
		"If the running cluster is the right one, move the directory away and keep it; this node then clones the primary", process.ErrRefused, b.proc.Config.Postgres.Data, have, system))
}

// checkOwnArchiveUnused objects to a bootstrap if the cluster's archive holds another history.
//
// An archive that cannot be read is no objection, because a bucket outage must not keep a database
// down. The node that restores from_archive does wait: its own archive may have later commits.
func checkOwnArchiveUnused(ctx context.Context, c *config.Node, first bool) error {
	adopted, _ := wal.ReadControl(c.Postgres.Data) // zero without a data directory
	err := backup.CheckUnused(ctx, c, adopted.System)
	used, isUsed := errors.AsType[*backup.UsedError](err)
	if !isUsed {
		if first && c.FromArchive.URL != "" {
			return err
		}
		return nil
	}
	owner, _ := lineage.ArchiveOwner(c)
	switch {
	case used.Owner != "" && used.Owner == owner:
		return fmt.Errorf("%s holds this cluster's backups: start another member, or restore that URL with from_archive and another archive.url", used.URL)
	case used.Owner == "" && !first: // only the first node knows whether it adopts that server
		return nil
	}
	return err
}

// FirstNode returns the member that creates the cluster's first data directory, or "".
func FirstNode(c *config.Node) string {
	i := slices.IndexFunc(c.Members, func(m config.Member) bool { return !m.Witness && !m.Reader })
	if i < 0 {
		return ""
	}
	return c.Members[i].Name
}
