package node

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/membership"
	"github.com/holdfast-db/holdfast/internal/node/quorum"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// recoveryPath is the file that records a confirmed recovery, with the last known cluster
// state. While it exists the agent runs recoverCluster instead of the core, so an
// interrupted recovery starts over.
func (a *bootstrapper) recoveryPath() string { return filepath.Join(a.c.State, "recovery.json") }

// requestRecovery says what a recovery from this node may lose, and starts it if confirmed.
// The text is empty if the cluster has been recovered here already.
func (a *bootstrapper) requestRecovery(ctx context.Context, confirmed bool) (string, error) {
	if _, err := os.Stat(a.recoveryPath()); err == nil {
		return "", nil
	}
	if a.inst == nil {
		return "", refusal(errors.New("a witness has no data: recover on a member that runs Postgres"))
	}
	s, m := a.status.cluster(ctx), a.roster.Current()
	if a.hasQuorum(ctx, s) {
		if m.Generation > 0 && len(m.Hosts) == 1 {
			return "", nil
		}
		return "", refusal(errors.New("the cluster has a Raft majority and needs no recovery: remove lost members with `holdfast cluster leave`, " +
			"or use `holdfast failover --allow-data-loss` if no standby is promoted"))
	}
	pollUntil(ctx, 2*time.Second, func() bool { return a.obs.now().pg.Exists }) // the agent may have just started
	pg := a.obs.now().pg
	if err := cmp.Or(membership.CheckSurvivor(pg), a.checkNewest(ctx, pg)); err != nil {
		return "", refusal(err)
	}
	last, err := a.lastKnownState()
	if err != nil {
		return "", err
	}
	if !confirmed {
		return a.recoveryWarning(ctx, s, last, pg), nil
	}
	data, err := pack(a.c.Cluster, "", last)
	if err == nil {
		err = atomicfile.Write(a.recoveryPath(), data, 0o600)
	}
	if err == nil {
		time.AfterFunc(200*time.Millisecond, func() { a.cancel(errAgain) }) // after the reply
	}
	return "", err
}

// hasQuorum reports whether any reachable member can read the cluster state. If a majority
// answers, Raft gets time for an election first.
func (a *bootstrapper) hasQuorum(ctx context.Context, s api.Status) bool {
	var patience time.Duration
	if s.Majority() {
		patience = updateWithin
	}
	return pollUntil(ctx, patience, func() bool {
		local, cancel := context.WithTimeout(ctx, a.store.within)
		defer cancel()
		_, err := a.store.value(local)
		if err != nil {
			_, err = a.store.readAtPeer(ctx)
		}
		return err == nil
	})
}

// checkNewest refuses if another survivor has later WAL.
func (a *bootstrapper) checkNewest(ctx context.Context, own cluster.Postgres) error {
	for _, id := range a.client.Peers() {
		each, cancel := context.WithTimeout(ctx, askWithin)
		var l api.Local
		err := a.client.Post(each, id, pathStatus, struct{}{}, &l)
		cancel()
		pg := l.Postgres
		if err == nil && membership.CheckSurvivor(pg) == nil && cmp.Or(cmp.Compare(timelineOf(pg), timelineOf(own)), cmp.Compare(pg.End, own.End)) > 0 {
			return fmt.Errorf("%s has later WAL (%s on timeline %d): run `holdfast cluster recover` there", id, postgres.LSN(pg.End), timelineOf(pg))
		}
	}
	return nil
}

func timelineOf(pg cluster.Postgres) cluster.Timeline {
	if len(pg.History) == 0 {
		return 0
	}
	return pg.History[len(pg.History)-1].Timeline
}

// lastKnownState returns the end of the local Raft log, or the settings of node.yaml if that is lost.
func (a *bootstrapper) lastKnownState() (r cluster.ClusterState, err error) {
	var v quorum.Value
	if n := a.store.now(); n != nil {
		v, err = n.LastValue()
	} else {
		v, err = quorum.LastValue(a.voterDir())
	}
	if err != nil {
		return r, err
	}
	c, found, err := unpack(v)
	if r = c.State; !found {
		r.WantK = a.c.K
		if a.c.Mode == config.ModeRequired {
			r.Mode = cluster.Required
		}
	}
	if m := a.roster.Current(); !r.Membership.After(m) {
		r.Membership = m
	}
	if s := a.inst.ClusterSettings(); s.Revision > r.Settings.Revision {
		r.Settings = s
	}
	r.CommonFormat = stateFormat
	return r, err
}

func (a *bootstrapper) recoveryWarning(ctx context.Context, s api.Status, last cluster.ClusterState, pg cluster.Postgres) string {
	var others []string
	for _, m := range s.Members {
		if m.Node != a.c.Node {
			others = append(others, m.Node)
		}
	}
	when := ""
	if at := a.inst.LastReplayedCommit(ctx); !at.IsZero() {
		when = " (last replayed commit: " + at.UTC().Format(time.RFC3339) + ")"
	}
	return fmt.Sprintf("%s will become the primary and only member of cluster %s.\n%s\n"+
		"Everything written after %s on timeline %d%s will be lost.\n"+
		"These members will be removed: %s. Make sure that they are off: if they are only cut off from %[1]s, they may still accept writes.",
		a.self, a.c.Cluster, membership.Exposure(last, cluster.Member{Node: a.self, Incarnation: pg.Incarnation}),
		postgres.LSN(pg.End), timelineOf(pg), when, cmp.Or(strings.Join(others, ", "), "none"))
}

// recoverCluster carries out a confirmed recovery and returns errAgain, or nil if there is none.
func (a *bootstrapper) recoverCluster(ctx context.Context, promise cluster.Epoch) error {
	b, err := os.ReadFile(a.recoveryPath())
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	var last content
	if err = cmp.Or(err, json.Unmarshal(b, &last)); err != nil {
		return fmt.Errorf("read %s: %w", a.recoveryPath(), err)
	}
	a.obs.setStartup("recovering the cluster from " + a.c.Node)
	s := membership.Survivor{Host: a.ownHost(), Promise: promise}
	if s.Postgres, err = a.stopAndInspect(ctx); err != nil {
		return fmt.Errorf("recover the cluster: %w", err)
	}
	if err := membership.CheckSurvivor(s.Postgres); err != nil {
		return errors.Join(refusal(err), os.Remove(a.recoveryPath()))
	}
	s.Voter = randomID()
	r := membership.Recovered(last.State, s, time.Now())
	if err := a.restartRaft(ctx, r, s.Voter); err != nil {
		return fmt.Errorf("recover the cluster: %w", err)
	}
	a.log.Warn("recovered the cluster from this node", "epoch", r.Epoch, "timeline", r.Timeline, "lsn", postgres.LSN(s.Postgres.End))
	return cmp.Or(os.Remove(a.recoveryPath()), atomicfile.SyncDir(a.c.State), errAgain)
}

// stopAndInspect stops Postgres, so that its WAL cannot grow, and finds the end of the WAL.
func (a *bootstrapper) stopAndInspect(ctx context.Context) (cluster.Postgres, error) {
	var d cluster.Done
	for _, e := range []cluster.Effect{cluster.UnlinkCredential{ID: 1}, cluster.StopPostgres{ID: 2}, cluster.InspectWAL{ID: 3}} {
		done := make(chan cluster.Done, 1)
		a.inst.Begin(e, func(e cluster.Event) {
			if d, ok := e.(cluster.Done); ok {
				done <- d
			}
		})
		select {
		case d = <-done:
		case <-ctx.Done():
			return cluster.Postgres{}, context.Cause(ctx)
		}
		if !d.OK {
			return cluster.Postgres{}, errors.New(d.Why)
		}
	}
	if d.Postgres == nil || d.Postgres.AtLeast {
		return cluster.Postgres{}, errors.New("cannot find the end of the WAL")
	}
	return *d.Postgres, nil
}

// restartRaft replaces the Raft log with one that holds only r. The other members are
// revoked first, so that their log never meets the new one.
func (a *bootstrapper) restartRaft(ctx context.Context, r cluster.ClusterState, voter uint64) error {
	system, _, err := a.inst.Identity(ctx)
	if err != nil {
		return err
	}
	data, err := pack(a.c.Cluster, system, r)
	if err != nil {
		return err
	}
	if err := a.members.adopt(r.Membership); err != nil {
		return err
	}
	n, err := a.store.open(voter, true, []quorum.Voter{{ID: voter, Address: a.member.Address}})
	if err != nil {
		return err
	}
	res := n.Propose(ctx, quorum.Proposal{NextEpoch: uint64(r.Epoch), Data: data})
	if res.Outcome != quorum.Applied {
		err = errors.Join(fmt.Errorf("write the cluster state: outcome %s", res.Outcome), res.Err)
	}
	return errors.Join(err, n.Close())
}
