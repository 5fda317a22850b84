package node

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
	"github.com/holdfast-db/holdfast/internal/node/quorum"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// bootstrapper takes a node to the point where the core can run. Package change decides
// whether it bootstraps, joins or rejoins.
type bootstrapper struct {
	*process
	obs      *observations
	store    *stateStore
	client   *transport.Client
	members  *memberSync
	recovery *recoverer
	inst     *instance.Instance
	backups  *backup.Service

	promises       *promises
	founderFormats map[string]int // what the other members announced

	mu        sync.Mutex
	inspected *change.Founder // the disk as found at startup
}

// newBootstrapper returns a Bootstrapper. inst and backups are nil on a witness.
func newBootstrapper(p *process, obs *observations, state *stateStore, client *transport.Client, inst *instance.Instance, backups *backup.Service, members *memberSync, rec *recoverer) *bootstrapper {
	return &bootstrapper{process: p, obs: obs, store: state, client: client, inst: inst, backups: backups, members: members, recovery: rec}
}

// savePromise makes the minimum epoch durable. Run opens its file.
func (a *bootstrapper) savePromise(e cluster.Epoch) error { return a.promises.save(e) }

func (a *bootstrapper) close() {
	if a != nil && a.promises != nil {
		_ = a.promises.close() // every write was flushed
	}
}

// run returns what the disk holds once the node is a member.
func (a *bootstrapper) run(ctx context.Context) (d cluster.Disk, err error) {
	defer a.obs.setStartup("")
	if a.promises, d.HasPromise, err = openPromise(a.c.State); err != nil {
		return d, err
	}
	d.Promise = a.promises.have
	if d.Recovering, err = a.recovery.resume(ctx, d.Promise); err != nil {
		return d, err
	}
	if err := a.inspect(&d); err != nil {
		return d, err
	}
	switch {
	case a.memberID != "":
		return d, a.members.join(ctx, d)
	case !change.IsBlank(d):
		return d, nil
	}
	switch choice, err := a.awaitFounders(ctx); {
	case err != nil || choice == change.Finish && a.first():
		return d, err
	case choice != change.Bootstrap:
		return d, a.refuseForeignData()
	}
	d.Voter, d.HasVoter, d.HasPromise, d.VoterIndex = founderID(a.ca, a.c.Node), true, true, 1
	if err := a.bootstrapRaft(d.Voter); err != nil || !a.first() {
		return d, err
	}
	d.Incarnation, err = a.firstWrite(ctx)
	return d, err
}

// inspect reads the Raft files and the data directory's identity.
func (a *bootstrapper) inspect(d *cluster.Disk) error {
	held, err := quorum.Inspect(a.voterDir())
	if errors.Is(err, quorum.ErrDamaged) {
		a.log.Error("Raft log is unreadable; moving it away and rejoining as a new voter", "err", err)
		held = quorum.Held{}
		_, err = quorum.PutAside(a.voterDir())
	}
	if err != nil {
		return err
	}
	d.Voter, d.HasVoter, d.VoterIndex = held.Voter, held.Voter != 0, held.Last
	last, err := a.store.loadLogged()
	if err != nil {
		return err
	}
	d.Learners = last.Learners()
	if a.inst != nil {
		if d.Incarnation = a.inst.Incarnation(); d.Incarnation == 0 && (!a.first() || last.Version > 0) {
			err = a.refuseForeignData()
		}
		if err != nil {
			return err
		}
		if err := recordOrigin(a.c); err != nil {
			return err
		}
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	a.inspected = &change.Founder{Node: a.c.Node, Voter: d.Voter, Last: d.VoterIndex, Format: stateFormat, HasData: d.Incarnation != 0, Objection: earlierDatabase(a.c, a.ca)}
	return nil
}

// founder returns what this node tells a blank founder. ok is false until the disk has been inspected.
func (a *bootstrapper) founder() (f change.Founder, ok bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.inspected == nil {
		return f, false
	}
	return *a.inspected, true
}

// first reports whether this node creates the cluster's first data directory.
func (a *bootstrapper) first() bool {
	return firstOf(a.c) == a.c.Node && a.memberID == "" && a.roster.Current().Version == 0
}

// refuseForeignData refuses a data directory that this agent did not create. A clone would replace it.
func (a *bootstrapper) refuseForeignData() error {
	if a.inst == nil {
		return nil
	}
	entries, err := os.ReadDir(a.c.Postgres.Data)
	if errors.Is(err, os.ErrNotExist) || err == nil && len(entries) == 0 {
		return nil
	}
	if err != nil {
		return fmt.Errorf("inspect the data directory: %w", err)
	}
	return fmt.Errorf("%w: %s is not empty and was not created by this agent: move it away or change postgres.data; this node then clones the primary", ErrRefused, a.c.Postgres.Data)
}

// serveFounding answers pathFounding.
func (a *bootstrapper) serveFounding(ctx context.Context, _ cluster.Identity, _ struct{}) (change.Founder, error) {
	f, ok := a.founder()
	if !ok {
		return f, errors.New("local state has not been inspected yet")
	}
	f.Voter = cmp.Or(a.store.localVoter(), f.Voter)
	f.Version = max(a.obs.now().ClusterState.Version, a.store.logged().Version)
	if n := a.store.now(); n != nil && f.Version == 0 && f.Last > 1 {
		ctx, cancel := context.WithTimeout(ctx, peerRead)
		defer cancel()
		v, err := n.Read(ctx)
		f.Version, f.Unwritten = v.Version, err == nil && v.Version == 0
	}
	return f, nil
}

// blockedBootstrapRetry is the time between checks while something objects to a bootstrap.
const blockedBootstrapRetry = 3 * time.Second

// awaitFounders waits until a blank node may bootstrap, or has found a cluster to rejoin.
func (a *bootstrapper) awaitFounders(ctx context.Context) (change.Startup, error) {
	if len(a.client.Peers()) == 0 { // if the cluster has grown, its members make contact meanwhile
		wait.Sleep(ctx, 2*rosterInterval)
	}
	self, _ := a.founder()
	for told := ""; ; {
		a.members.exchangeWithSilent(ctx)
		if err := a.members.meetContacts(ctx); err != nil {
			return change.Wait, err
		}
		others := a.askFounders(ctx)
		choice, reason := change.DecideStartup(a.roster.Current(), others, self.Objection)
		if choice == change.Bootstrap {
			err := a.platform().CheckBootstrap(ctx)
			if err == nil {
				err = checkOwnArchiveUnused(ctx, a.c, a.first())
			}
			if err != nil {
				choice, reason = change.DecideStartup(a.roster.Current(), others, err.Error())
			} else {
				choice, reason = change.DecideStartup(a.roster.Current(), others, "") // a member may have made contact
			}
		}
		pause := 200 * time.Millisecond
		switch {
		case ctx.Err() != nil:
			return change.Wait, context.Cause(ctx)
		case choice != change.Wait && choice != change.Refuse:
			return choice, nil
		case choice == change.Refuse:
			if pause = blockedBootstrapRetry; reason != told {
				a.reportObjection(reason)
			}
		case reason != told:
			a.log.Info("waiting for the other members to bootstrap or join the cluster", "missing", reason)
			a.o.Notify("STATUS=waiting for " + reason + " to bootstrap the cluster")
			a.obs.setStartup("waiting for these members to bootstrap or rejoin the cluster: " + reason)
		}
		told = reason
		select {
		case <-ctx.Done():
		case <-a.members.woken():
		case <-time.After(pause):
		}
	}
}

func (a *bootstrapper) reportObjection(reason string) {
	a.log.Error("not creating a new cluster", "err", reason)
	a.o.Notify("STATUS=not creating a new cluster: see `holdfast status`")
	a.obs.setStartup("not creating a new cluster: " + reason)
}

// askFounders asks the other members in node.yaml what they hold.
func (a *bootstrapper) askFounders(ctx context.Context) (others []change.Founder) {
	a.founderFormats = map[string]int{}
	for _, m := range a.c.Members {
		if m.Name == a.c.Node {
			continue
		}
		each, cancel := context.WithTimeout(ctx, time.Second)
		f := change.Founder{Node: m.Name}
		if f.Silent = api.ShortError(a.client.Post(each, cluster.NodeID(m.Name), pathFounding, struct{}{}, &f)); f.Silent == "" {
			a.founderFormats[m.Name] = f.Format
		}
		cancel()
		others = append(others, f)
	}
	return others
}

func (a *bootstrapper) bootstrapRaft(id uint64) error {
	var all []quorum.Voter
	for _, m := range a.c.Members {
		all = append(all, quorum.Voter{ID: founderID(a.ca, m.Name), Address: m.Address})
	}
	a.members.betweenMeetings(func() {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.inspected.Voter = id
	})
	if a.roster.Current().Version > 0 { // a list was adopted before the voter counted
		return errAgain
	}
	n, err := a.store.open(id, true, all)
	if err != nil {
		return err
	}
	a.obs.setStartup("")
	a.store.take(n, id)
	a.log.Info("bootstrapped Raft", "voter", id)
	return nil
}

// checkSystem refuses a data directory whose system identifier is not the cluster's.
func (a *bootstrapper) checkSystem(system string) {
	if a.inst == nil || a.inst.Incarnation() == 0 || a.inst.HasOtherMajor() {
		return
	}
	have, _, err := a.inst.Identity(a.ctx)
	if err != nil || system == "" || have == system {
		return
	}
	a.cancel(fmt.Errorf("%w: %s belongs to another cluster (system identifier %s, expected %s): correct postgres.data. "+
		"If the running cluster is the right one, move the directory away and keep it; this node then clones the primary", ErrRefused, a.c.Postgres.Data, have, system))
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
	owner, _ := archiveOwner(c)
	switch {
	case used.Owner != "" && used.Owner == owner:
		return fmt.Errorf("%s holds this cluster's backups: start another member, or restore that URL with from_archive and another archive.url", used.URL)
	case used.Owner == "" && !first: // only the first node knows whether it adopts that server
		return nil
	}
	return err
}

// firstOf is the node that makes the cluster's first data directory.
func firstOf(c *config.Node) string {
	i := slices.IndexFunc(c.Members, func(m config.Member) bool { return !m.Witness && !m.Reader })
	if i < 0 {
		return ""
	}
	return c.Members[i].Name
}
