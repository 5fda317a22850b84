package upgrade

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/instance/conversion"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/profile"
	"github.com/holdfast-db/holdfast/internal/node/store"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// checkAndBegin runs on the primary. It checks every member, and begins the upgrade if that is
// asked for and nothing objects.
func (u *Upgrader) checkAndBegin(ctx context.Context, q api.UpgradeRequest) (out api.UpgradeReply, err error) {
	v := u.obs.Latest()
	switch {
	case !filepath.IsAbs(q.Bin):
		return out, fmt.Errorf("%q is not an absolute path", q.Bin)
	case !v.AcceptsWrites() && !v.ClusterState.Upgrade.Active():
		return out, errors.New("the primary is not accepting writes: see `holdfast status`")
	}
	if err := u.checkCluster(ctx, v.ClusterState); err != nil {
		return out, err
	}
	if err := u.lockDirectory(ctx); err != nil {
		return out, err
	}
	defer u.directory.Unlock()
	if err := u.discard(ctx); err != nil {
		return out, err
	}
	var conversion *conversion.Conversion
	out.Members, conversion = u.checkMembers(ctx, v.ClusterState, q.Bin, q.Op == api.UpgradeStart || !q.NoRehearsal)
	out.Problems = append(checkCloneSpace(v.ClusterState, out.Members), u.checkArchives(ctx, &out)...)
	if q.Op == api.UpgradeStart && out.Passed() {
		if slices.ContainsFunc(out.Members, func(m api.UpgradeMember) bool { return m.Links }) {
			conversion.LinkStandbys()
		}
		u.checkpointAll(ctx, out.Members)
		out.Members[0].Problems = conversion.Recheck(ctx)
	}
	if out.Passed() {
		out.Downtime = u.estimate(v.ClusterState, out.Members)
	}
	if q.Op == api.UpgradeCheck || !out.Passed() {
		return out, u.discard(context.WithoutCancel(ctx))
	}
	to := cluster.Release{Major: out.Members[0].To, Bin: q.Bin}
	checked := change.Checked{Primary: v.ClusterState.Primary, Major: u.inst.Major()}
	for _, m := range out.Members {
		if m.From == checked.Major {
			checked.Members = append(checked.Members, cluster.NodeID(m.Node))
		}
	}
	err = cmp.Or(u.checkCluster(ctx, u.obs.Latest().ClusterState), ctx.Err())
	if err == nil {
		out.Since, err = u.begin(checked, to, conversion)
		out.Unknown = err != nil && !errors.Is(err, process.ErrRefused)
	}
	if err != nil {
		err = errors.New(store.ReplyOf(err).Text)
	}
	return out, err
}

func (u *Upgrader) estimate(r cluster.ClusterState, members []api.UpgradeMember) *api.Downtime {
	standbys, needed := promotable(r, members), change.StandbysToAdmit(r)
	if r.CrossZone { // not just any will do
		needed = len(standbys)
	}
	return api.EstimateDowntime(members[0], standbys, needed, profile.Of(u.proc.Config).Patience)
}

// lockDirectory waits for another check, or for the removal of a leftover.
func (u *Upgrader) lockDirectory(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	if wait.Until(ctx, 50*time.Millisecond, u.directory.TryLock) != nil {
		return errors.New("another check or upgrade is running: wait for it")
	}
	u.clean = false
	return nil
}

func (u *Upgrader) checkCluster(ctx context.Context, r cluster.ClusterState) error {
	if err := change.CheckUpgrade(r); err != nil {
		return err
	}
	for _, m := range u.parts.Status.Cluster(ctx).Members {
		if !m.Answers {
			return fmt.Errorf("%s is unreachable: start it, or remove it with `holdfast cluster leave %[1]s`", m.Node)
		}
		if m.Role == api.RolePrimary && m.Pages != nil && m.Pages.Damaged() {
			return fmt.Errorf("%s has damaged pages, and an upgrade replaces every standby with a clone of it: see `holdfast pages status`", m.Node)
		}
	}
	if active, err := u.parts.Imports.Active(ctx); err != nil {
		return fmt.Errorf("cannot tell whether an import is running: %w", err)
	} else if active {
		return errors.New("an import is in progress: finish it with `holdfast import cutover`, or run `holdfast import abort`")
	}
	return nil
}

// checkMembers returns this node's result first.
func (u *Upgrader) checkMembers(ctx context.Context, r cluster.ClusterState, bin string, rehearse bool) (all []api.UpgradeMember, own *conversion.Conversion) {
	others := slices.DeleteFunc(slices.Clone(r.Nodes), func(n cluster.Node) bool { return n.Witness || n.ID == u.proc.Self })
	all = make([]api.UpgradeMember, 1+len(others))
	var asked sync.WaitGroup
	for i, n := range others {
		asked.Go(func() {
			var out api.UpgradeReply
			err := u.client.Post(ctx, n.ID, api.PathUpgrade, api.UpgradeRequest{Op: api.UpgradeCheckMember, Bin: bin}, &out)
			all[1+i].Node = string(n.ID)
			if len(out.Members) == 1 {
				all[1+i] = out.Members[0]
			} else {
				all[1+i].Problems = []string{"the check did not run: " + cmp.Or(api.ShortError(err), out.Error)}
			}
		})
	}
	all[0].Node = string(u.proc.Self)
	own, all[0].UpgradeVerdict = u.inst.PrepareUpgrade(ctx, bin, rehearse)
	asked.Wait()
	for i := range all {
		if m := &all[i]; len(m.Problems) == 0 && all[0].To != 0 && m.To != all[0].To {
			m.Problems = []string{fmt.Sprintf("%s has PostgreSQL %d, and %d on the primary: install the same version", bin, m.To, all[0].To)}
		} else if len(m.Problems) == 0 {
			m.Problems = m.SortsDifferently(all[0].UpgradeVerdict)
		}
	}
	return all, own
}

func (u *Upgrader) checkStandby(ctx context.Context, bin string) (m api.UpgradeMember) {
	m.Node, m.Links = string(u.proc.Self), !u.parts.HasDamagedPages(u.proc.Self)
	err := u.lockDirectory(ctx)
	if err == nil {
		defer u.directory.Unlock()
		err = u.discard(ctx)
	}
	if err == nil {
		_, m.UpgradeVerdict = u.inst.PrepareUpgrade(ctx, bin, false)
		err = u.discard(context.WithoutCancel(ctx))
	}
	if err != nil {
		m.Problems = append(m.Problems, err.Error())
	}
	return m
}

// promotable returns the standbys for which clients may have to wait.
func promotable(r cluster.ClusterState, members []api.UpgradeMember) []api.UpgradeMember {
	return slices.DeleteFunc(slices.Clone(members[1:]), func(m api.UpgradeMember) bool {
		n, _ := r.Node(cluster.NodeID(m.Node))
		return n.Reader
	})
}

// checkCloneSpace refuses an upgrade that needs the keeper, the standby that keeps the old data,
// if its clone might not fit. Whether it can link instead is certain only after writes have stopped.
func checkCloneSpace(r cluster.ClusterState, members []api.UpgradeMember) (problems []string) {
	standbys := promotable(r, members)
	needsKeeper := len(standbys) <= change.StandbysToAdmit(r) || r.CrossZone
	for _, m := range standbys {
		if needsKeeper && m.Size > 0 && !m.FitsTwice() {
			problems = append(problems, fmt.Sprintf("%s has %d MB free, and must keep its old data if it has to clone %d MB: free disk space, or add a standby", m.Node, m.Free>>20, m.Size>>20))
		}
	}
	return problems
}

func (u *Upgrader) checkArchives(ctx context.Context, out *api.UpgradeReply) (problems []string) {
	st, major := u.parts.Backups.Status(), out.Members[0].To
	if st.URL == "" || major <= u.inst.Major() {
		return nil
	}
	if st.Error != "" {
		problems = append(problems, "WAL archiving is failing, so the old archive would be incomplete: "+st.Error)
	}
	var err error
	if out.Archive, err = backup.CheckEmpty(ctx, u.parts.Config().Archive, cluster.UpgradedArchive(u.proc.Config.Cluster, major)); err != nil {
		problems = append(problems, err.Error())
	}
	return problems
}

// begin lets the proxies hold their clients, and stops the primary.
func (u *Upgrader) begin(checked change.Checked, to cluster.Release, c *conversion.Conversion) (since uint64, err error) {
	ctx := u.proc.Ctx // the upgrade outlasts the command
	u.parts.FlushArchive(ctx, u.parts.Status.Cluster(ctx))
	undrain, _, err := u.parts.Proxies.Drain(ctx)
	if err != nil {
		return 0, err
	}
	u.mu.Lock() // no step sees the new phase before the tracker knows who began it
	defer u.mu.Unlock()
	r, err := u.store.Update(ctx, func(r *cluster.ClusterState) error {
		return process.Refusal(change.BeginUpgrade(r, checked, to))
	})
	if err != nil {
		undrain()
		return 0, err
	}
	u.proc.Log.Info("major upgrade", "phase", r.Upgrade.Phase, "from", u.inst.Major(), "to", to.Major)
	u.conversion, u.undrain = c, undrain
	u.tracker.Begin(r.Upgrade)
	u.proc.Tell(cluster.Applied{Version: r.Version, Epoch: r.Epoch})
	return r.Upgrade.Since, nil
}
