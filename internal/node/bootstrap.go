package node

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/instance"
	"github.com/holdfast-db/holdfast/internal/node/membership"
	"github.com/holdfast-db/holdfast/internal/node/quorum"
	"github.com/holdfast-db/holdfast/internal/node/transport"
)

// bootstrapper brings a node to the point where the core can run: it bootstraps, joins or recovers the cluster.
type bootstrapper struct {
	*process
	obs     *observations
	store   *stateStore
	client  *transport.Client
	members *memberSync
	inst    *instance.Instance
	archive *archiveLink
	status  *reporter

	promises       *promises
	founderFormats map[string]int // what the other members announced

	mu     sync.Mutex
	held   cluster.Disk // as found at startup
	looked bool
}

func (a *bootstrapper) close() {
	if a != nil && a.promises != nil {
		_ = a.promises.close() // every write was flushed
	}
}

func (a *bootstrapper) isBootstrapping() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.held.Voter != 0 && !a.held.HasVoter && !a.obs.now().Known
}

// begin finds out what this host holds, founds the cluster with the others if
// there is none, and refuses what must not go on.
func (a *bootstrapper) run(ctx context.Context) (cluster.Disk, error) {
	ca := a.ca
	var d cluster.Disk
	var found bool
	var err error
	if a.promises, found, err = openPromise(a.c.State); err != nil {
		return d, err
	}
	d.Promise, d.HasPromise = a.promises.have, found
	if err := a.recoverCluster(ctx, d.Promise); err != nil {
		return d, err
	}
	held, err := quorum.Inspect(a.voterDir())
	if errors.Is(err, quorum.ErrDamaged) { // this node comes back under a new voter's id, as with a lost disk
		a.log.Error("Raft log is unreadable; moving it away and rejoining as a new voter", "err", err)
		held = quorum.Held{}
		_, err = quorum.PutAside(a.voterDir())
	}
	if err != nil {
		return d, err
	}
	d.Voter, d.HasVoter, d.VoterIndex = held.Voter, held.Voter != 0, held.Last
	if a.inst != nil {
		d.Incarnation = a.inst.Incarnation()
		if d.Incarnation == 0 && !a.mayCreate() {
			if err := a.refuseForeignData(); err != nil {
				return d, err
			}
		}
	}
	a.mu.Lock()
	a.held, a.looked = d, true
	a.mu.Unlock()
	defer a.obs.setStartup("")
	if a.memberID != "" {
		return d, a.join(ctx, d)
	}
	if d.HasVoter && d.HasPromise {
		return d, nil
	}
	if !d.HasVoter && !d.HasPromise {
		founded, err := a.found(ctx, ca)
		if err == nil && !founded && a.inst != nil && d.Incarnation == 0 {
			err = a.refuseForeignData() // this node is not the first of anything
		}
		if err != nil || !founded {
			return d, err
		}
		d.Voter, d.HasVoter, d.HasPromise, d.VoterIndex = founderID(ca, a.c.Node), true, true, 1
	}
	if a.first() {
		inc, err := a.firstWrite(ctx, ca)
		if err != nil {
			return d, err
		}
		d.Incarnation = inc
	}
	return d, nil
}

// first says whether this node makes the cluster's first data directory.
func (a *bootstrapper) first() bool {
	return firstOf(a.c) == a.c.Node && a.memberID == "" && a.roster.Current().Version == 0
}

func (a *bootstrapper) mayCreate() bool { return a.first() }

// refuseForeignData keeps a data directory that is not this cluster's from being
// taken for one: it would be thrown away, or worse, followed.
func (a *bootstrapper) refuseForeignData() error {
	entries, err := os.ReadDir(a.c.Postgres.Data)
	if errors.Is(err, os.ErrNotExist) || err == nil && len(entries) == 0 {
		return nil
	}
	if err != nil {
		return fmt.Errorf("inspect the data directory: %w", err)
	}
	return fmt.Errorf("%w: %s is not empty and was not created by this agent: move it away or change postgres.data; this node then clones the primary", ErrRefused, a.c.Postgres.Data)
}

// founding is what this node says to others who want to found the cluster.
func (a *bootstrapper) serveFounding(context.Context, cluster.Identity, struct{}) (founding, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.looked {
		return founding{}, errors.New("local state has not been inspected yet")
	}
	f := founding{Node: a.c.Node, Voter: a.held.Voter, Last: a.held.VoterIndex, Version: a.obs.now().ClusterState.Version, Format: stateFormat}
	if n := a.store.now(); n != nil {
		s := n.Status()
		f.Version = max(f.Version, s.Value.Version)
		if f.Last > 1 {
			f.Last = max(f.Last, s.Last)
		}
	}
	return f, nil
}

// blockedBootstrapRetry is the time between calls of Platform.CheckBootstrap.
const blockedBootstrapRetry = 3 * time.Second

// found makes this node one of the voters of a new cluster, if every other member
// answers and none knows a register that was written. A host that comes back
// empty finds one, and joins under a new id instead: founded is false then.
func (a *bootstrapper) found(ctx context.Context, ca []byte) (founded bool, err error) {
	told := ""
	a.founderFormats = map[string]int{}
	for a.awaitContact(ctx); ; {
		a.members.exchangeWithSilent(ctx)
		for _, theirs := range a.members.askContacts(ctx) {
			a.members.learnRoster(theirs)
		}
		missing, live := a.others(ctx)
		if ctx.Err() != nil {
			return false, context.Cause(ctx)
		}
		if live || a.roster.Current().Version > 0 {
			return false, nil
		}
		pause := 200 * time.Millisecond
		if len(missing) == 0 {
			err := a.platform().CheckBootstrap(ctx)
			if err == nil {
				break
			}
			if pause = blockedBootstrapRetry; err.Error() != told {
				told = err.Error()
				a.log.Error("not creating a new cluster", "err", err)
				a.obs.setStartup("not creating a new cluster: " + told)
			}
		} else if s := strings.Join(missing, ", "); s != told {
			a.log.Info("waiting for the other members to bootstrap or join the cluster", "missing", s)
			a.o.Notify("STATUS=waiting for " + s + " to bootstrap the cluster")
			a.obs.setStartup("waiting for these members to bootstrap or rejoin the cluster: " + s)
			told = s
		}
		select {
		case <-ctx.Done():
			return false, context.Cause(ctx)
		case <-time.After(pause):
		}
	}
	var all []quorum.Voter
	for _, m := range a.c.Members {
		all = append(all, quorum.Voter{ID: founderID(ca, m.Name), Address: m.Address})
	}
	id := founderID(ca, a.c.Node)
	n, err := a.store.open(id, true, all)
	if err != nil {
		return false, err
	}
	a.mu.Lock()
	a.held.Voter = id
	a.mu.Unlock()
	a.obs.setStartup("")
	a.store.take(n, id)
	a.log.Info("bootstrapped Raft", "voter", id)
	return true, nil
}

// others asks every other member what it knows; live says that there is a cluster.
func (a *bootstrapper) others(ctx context.Context) (missing []string, live bool) {
	for _, m := range a.c.Members {
		if m.Name == a.c.Node {
			continue
		}
		each, cancel := context.WithTimeout(ctx, time.Second)
		var f founding
		err := a.client.Post(each, cluster.NodeID(m.Name), pathFounding, struct{}{}, &f)
		cancel()
		switch {
		case err != nil:
			missing = append(missing, m.Name+" ("+api.ShortError(err)+")")
		case f.Version > 0:
			return nil, true
		case f.Last > 1: // a former life of it voted: whether a cluster lives shows once it has a leader
			missing = append(missing, m.Name+" (no Raft leader yet)")
		default:
			a.founderFormats[m.Name] = f.Format
		}
	}
	return missing, false
}

// firstWrite makes the first data directory and writes the register for the
// first time, unless that has been done.
func (a *bootstrapper) firstWrite(ctx context.Context, ca []byte) (cluster.Incarnation, error) {
	for {
		each, cancel := context.WithTimeout(ctx, a.store.within)
		v, err := a.store.value(each)
		cancel()
		if err == nil && v.Version > 0 {
			return a.inst.Incarnation(), nil
		}
		if err == nil {
			inc, err := a.makeFirst(ctx)
			if err != nil {
				return 0, err
			}
			if err := a.writeFirst(ctx, ca, inc); err == nil {
				return inc, nil
			}
			a.log.Info("cannot write the initial cluster state yet", "err", err)
		}
		select {
		case <-ctx.Done():
			return 0, context.Cause(ctx)
		case <-time.After(100 * time.Millisecond):
		}
	}
}

// makeFirst initialises the data directory, or takes one over that is there.
func (a *bootstrapper) makeFirst(ctx context.Context) (cluster.Incarnation, error) {
	if inc := a.inst.Incarnation(); inc != 0 {
		return inc, nil
	}
	a.obs.setStartup(a.c.Node + " is initializing the first data directory; the other nodes will clone it")
	defer a.obs.setStartup("")
	if err := a.archive.restoreFirst(ctx); err != nil {
		return 0, err
	}
	if _, err := os.Stat(filepath.Join(a.c.Postgres.Data, "PG_VERSION")); err == nil {
		a.log.Info("adopting the data directory", "dir", a.c.Postgres.Data)
		return a.inst.Adopt(ctx)
	}
	a.log.Info("initializing the data directory", "dir", a.c.Postgres.Data)
	return a.inst.Create(ctx)
}

func (a *bootstrapper) writeFirst(ctx context.Context, ca []byte, inc cluster.Incarnation) error {
	system, history, err := a.inst.Identity(ctx)
	if err != nil {
		return err
	}
	last := history[len(history)-1].Timeline
	chain := slices.Clone(history)
	for i := range chain {
		chain[i].Epoch = 1
	}
	r := cluster.ClusterState{Epoch: 1, Named: 1, Primary: cluster.Member{Node: a.self, Incarnation: inc}, Timeline: last, LastTimeline: last,
		K: 0, WantK: a.c.K, Chain: chain, CommonFormat: a.bootstrapFormat(ctx)}
	if a.c.Mode == config.ModeRequired {
		r.Mode = cluster.Required
	}
	for _, m := range a.c.Members {
		r.Nodes = append(r.Nodes, cluster.Node{ID: cluster.NodeID(m.Name), Voter: founderID(ca, m.Name), Witness: m.Witness, Reader: m.Reader})
	}
	if err := a.bootstrapZones(&r); err != nil {
		return err
	}
	data, err := pack(a.c.Cluster, system, r)
	if err != nil {
		return err
	}
	each, cancel := context.WithTimeout(ctx, a.store.within)
	defer cancel()
	res := a.store.put(each, quorum.Proposal{NextEpoch: 1, Data: data})
	if res.Outcome != quorum.Applied {
		return errors.Join(fmt.Errorf("write the initial cluster state: outcome %s", res.Outcome), res.Err)
	}
	return nil
}

// firstLater is firstWrite for a node that founded the cluster in a former life
// and died before it wrote the register. A directory that it makes counts in the next life.
func (a *bootstrapper) firstLater(ctx context.Context, had cluster.Incarnation) {
	if _, err := a.firstWrite(ctx, a.ca); err != nil {
		if ctx.Err() == nil {
			a.cancel(err)
		}
		return
	}
	if a.inst.Incarnation() != had {
		a.cancel(errAgain)
	}
}

// checkSystem refuses a data directory whose system identifier is not the
// cluster's, as the register has it.
func (a *bootstrapper) checkSystem(system string) {
	if a.inst == nil || a.inst.Incarnation() == 0 {
		return
	}
	have, _, err := a.inst.Identity(a.ctx)
	if err != nil || system == "" || have == system {
		return
	}
	a.cancel(fmt.Errorf("%w: %s belongs to another cluster (system identifier %s, expected %s): correct postgres.data, or move it away so that this node clones the primary",
		ErrRefused, a.c.Postgres.Data, have, system))
}

// bootstrapZones applies cross_zone to the first cluster state.
func (a *bootstrapper) bootstrapZones(r *cluster.ClusterState) error {
	if a.c.CrossZone && r.CommonFormat < 1 {
		a.log.Warn("cross-zone commits are off because a member runs an older version; upgrade it and run `holdfast cluster set --cross-zone`")
		return nil
	}
	return membership.SetCrossZone(r, a.c.CrossZone, a.roster.Current())
}

// bootstrapFormat returns the format that all initial members support.
func (a *bootstrapper) bootstrapFormat(ctx context.Context) int {
	format := stateFormat
	for _, m := range a.c.Members {
		f, known := a.founderFormats[m.Name]
		if !known && m.Name != a.c.Node {
			each, cancel := context.WithTimeout(ctx, 2*time.Second)
			var answer founding
			_ = a.client.Post(each, cluster.NodeID(m.Name), pathFounding, struct{}{}, &answer) // no answer counts as format 0
			cancel()
			f, known = answer.Format, true
		}
		if known {
			format = min(format, f)
		}
	}
	return format
}
