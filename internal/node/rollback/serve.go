package rollback

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/status"
	"github.com/holdfast-db/holdfast/internal/node/store"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	// pollTimeout bounds a member's report on its restore.
	pollTimeout = 3 * time.Second
	// memberTimeout bounds the check or the removal of a copy.
	memberTimeout = 2 * time.Minute
	// checkpointTimeout is how long the checkpoint before the stop may take. Clients still write then.
	checkpointTimeout = 10 * time.Minute
)

var errNoState = errors.New("this agent has not read the cluster state: if it has just started, try again; otherwise see `holdfast status`")

// Serve answers api.PathRollback.
func (rn *Runner) Serve(ctx context.Context, q api.RollbackRequest) (out api.RollbackReply) {
	var err error
	switch primary := rn.obs.Latest().ClusterState.Primary.Node; {
	case slices.Contains([]api.RollbackOp{api.RollbackRestoreMember, api.RollbackConfirmMember, api.RollbackCarryMember, api.RollbackDiscardMember}, q.Op):
		out.Members = []api.RollbackMember{rn.serveMember(ctx, q)}
	case q.Op == api.RollbackDiscard: // also without a primary
		out.Members, err = rn.discard(ctx)
	case primary == rn.proc.Self:
		err = rn.serveOnPrimary(ctx, q, &out)
	case !rn.obs.Latest().Known:
		err = errNoState
	case q.Forwarded || primary == "":
		err = errors.New("the cluster has no primary: see `holdfast status`")
	default:
		q.Forwarded = true
		err = rn.client.Post(ctx, primary, api.PathRollback, q, &out)
		if err != nil {
			out.Unknown, err = true, fmt.Errorf("the primary %s is unreachable (%s)", primary, api.ShortError(err))
		}
	}
	if err != nil {
		out.Error, out.Kind = err.Error(), backup.KindOf(err)
	}
	return out
}

func (rn *Runner) serveOnPrimary(ctx context.Context, q api.RollbackRequest, out *api.RollbackReply) (err error) {
	out.Since = rn.obs.Latest().ClusterState.Rollback.Since
	switch q.Op {
	case api.RollbackLocate:
		out.Location, err = rn.locate(ctx, q)
	case api.RollbackRestore:
		q.Op = api.RollbackRestoreMember
		out.Members = rn.askMembers(ctx, q, pollTimeout)
	case api.RollbackPreview:
		if err = rn.checkCluster(ctx); err == nil {
			out.Preview, err = rn.copy.preview(ctx, q.Copy, !q.OldValues)
		}
	case api.RollbackStart:
		err = rn.start(ctx, q, out)
	case api.RollbackPrepared:
		out.NotCarried = rn.carried.leftOut(out.Since)
		out.Prepared, err = rn.listPrepared(ctx)
	case api.RollbackFinish:
		_, err = rn.store.Update(ctx, func(r *cluster.ClusterState) error {
			change.ReportRollback(r, q.Since)
			return nil
		})
	default:
		err = fmt.Errorf("%s does not support %q: upgrade holdfast there", rn.proc.Self, q.Op)
	}
	return err
}

const preparedSQL = `SELECT database::text, gid, prepared, format('COMMIT PREPARED %L;', gid), format('ROLLBACK PREPARED %L;', gid)
	FROM pg_prepared_xacts WHERE prepared < coalesce(to_timestamp(nullif($1::int8, 0)), 'infinity') ORDER BY prepared`

// listPrepared returns the prepared transactions from before the last rollback. The preview cannot
// list them, because a standby does not show any.
func (rn *Runner) listPrepared(ctx context.Context) ([]api.PreparedTransaction, error) {
	c, err := rn.inst.Connect(ctx)
	if err != nil {
		return nil, err
	}
	defer session.Close(c)
	rows, _ := c.Query(ctx, preparedSQL, rn.obs.Latest().ClusterState.Rollback.Ended) // CollectRows returns the error
	return pgx.CollectRows(rows, pgx.RowToStructByPos[api.PreparedTransaction])
}

func (rn *Runner) serveMember(ctx context.Context, q api.RollbackRequest) (m api.RollbackMember) {
	var err error
	switch {
	case rn.copy == nil:
		err = errors.New("a witness has no Postgres")
	case q.Op == api.RollbackRestoreMember:
		m, err = rn.copy.restore(q)
	case q.Op == api.RollbackConfirmMember:
		m.Copy, err = rn.copy.confirm(ctx)
		m.CanCarry = true
	case q.Op == api.RollbackCarryMember:
		err = rn.carried.save(q.Carried)
	default:
		err = rn.copy.abort(ctx)
	}
	if err != nil {
		m.Error, m.Kind = err.Error(), kindOf(err)
	}
	return m
}

// askMembers sends q to every member with data, and returns the primary's answer first.
func (rn *Runner) askMembers(ctx context.Context, q api.RollbackRequest, within time.Duration) []api.RollbackMember {
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	r := rn.obs.Latest().ClusterState
	nodes := slices.DeleteFunc(slices.Clone(r.Nodes), func(n cluster.Node) bool { return n.Witness || n.Leaving })
	if i := slices.IndexFunc(nodes, func(n cluster.Node) bool { return n.ID == r.Primary.Node }); i > 0 {
		nodes[0], nodes[i] = nodes[i], nodes[0]
	}
	all := make([]api.RollbackMember, len(nodes))
	var asked sync.WaitGroup
	for i, n := range nodes {
		asked.Go(func() {
			all[i] = rn.askMember(ctx, n.ID, q)
			all[i].Node, all[i].Needed = string(n.ID), change.NeedsCopy(r, n.ID)
		})
	}
	asked.Wait()
	return all
}

func (rn *Runner) askMember(ctx context.Context, node cluster.NodeID, q api.RollbackRequest) api.RollbackMember {
	if node == rn.proc.Self {
		return rn.serveMember(ctx, q)
	}
	var out api.RollbackReply
	probe, cancel := context.WithTimeout(ctx, pollTimeout) // a dead host must not use up the request's time
	defer cancel()
	err := rn.client.Post(probe, node, transport.PathStatus, status.Request{Routine: true}, new(api.Local))
	if err == nil {
		err = rn.client.Post(ctx, node, api.PathRollback, q, &out)
	}
	if len(out.Members) != 1 {
		return api.RollbackMember{Unreachable: true, Error: "it is unreachable: " + cmp.Or(api.ShortError(err), out.Error)}
	}
	return out.Members[0]
}

func (rn *Runner) discard(ctx context.Context) ([]api.RollbackMember, error) {
	switch v := rn.obs.Latest(); {
	case !v.Known:
		return nil, errNoState
	case v.ClusterState.Rollback.Active():
		return nil, errors.New(cluster.RollbackInProgress)
	}
	return rn.askMembers(ctx, api.RollbackRequest{Op: api.RollbackDiscardMember}, memberTimeout), nil
}

// checkCluster refuses a rollback that could not begin now.
func (rn *Runner) checkCluster(ctx context.Context) error {
	v := rn.obs.Latest()
	if err := change.CheckRollback(v.ClusterState); err != nil {
		return err
	}
	if !v.Open {
		return errors.New("the primary is not accepting writes: see `holdfast status`")
	}
	importing, err := rn.parts.Importing(ctx)
	switch {
	case err != nil:
		return fmt.Errorf("cannot tell whether an import is running: %w", err)
	case importing:
		return errors.New("an import is in progress: finish it with `holdfast import cutover`, or run `holdfast import abort`")
	}
	return nil
}

func (rn *Runner) locate(ctx context.Context, q api.RollbackRequest) (archiveapi.Location, error) {
	if err := rn.checkCluster(ctx); err != nil {
		return archiveapi.Location{}, err
	}
	if q.Target == (archiveapi.Target{}) && q.Timeline == rn.obs.Latest().ClusterState.Timeline {
		return archiveapi.Location{}, fmt.Errorf("%w: the cluster is on timeline %d: add a target, such as --to-time", restore.ErrInvalid, q.Timeline)
	}
	if err := rn.parts.Backups.CheckUndoable(ctx); err != nil {
		return archiveapi.Location{}, err
	}
	return rn.parts.Backups.Locate(ctx, backup.RestoreOrder{Target: q.Target, Timeline: q.Timeline, Backup: q.Backup, AgeIdentity: q.AgeIdentity})
}

// start checks everything that it can while clients still write, and then stops the primary.
func (rn *Runner) start(ctx context.Context, q api.RollbackRequest, out *api.RollbackReply) (err error) {
	self := rn.obs.Latest().ClusterState.Primary
	if err := rn.checkCluster(ctx); err != nil {
		return err
	}
	out.Members = rn.askMembers(ctx, api.RollbackRequest{Op: api.RollbackConfirmMember}, memberTimeout)
	consent, err := consentTo(q, out.Members)
	if err != nil {
		return err
	}
	checkpoint, cancel := context.WithTimeout(ctx, checkpointTimeout)
	defer cancel()
	_ = rn.inst.Checkpoint(checkpoint) // it only shortens the stop
	if err := rn.parts.Backups.CheckUndoable(ctx); err != nil {
		return err
	}
	if !q.OldValues {
		rn.readSequenceLogs(ctx, q)
	}
	if ctx.Err() != nil {
		return ctx.Err()
	}
	out.Since, err = rn.begin(self, consent)
	if err != nil {
		out.Unknown = !errors.Is(err, process.ErrRefused)
		return errors.New(store.ReplyOf(err).Text)
	}
	return nil
}

// consentTo collects the copies that are like the one that the user was shown.
func consentTo(q api.RollbackRequest, members []api.RollbackMember) (c change.RollbackConsent, _ error) {
	shown := members[0].Copy
	if shown == nil || shown.Incarnation != q.Copy {
		return c, fmt.Errorf("%s no longer has the copy that was shown (%s): run the command again", members[0].Node,
			cmp.Or(members[0].Error, "another command has removed or replaced it, or the disk was nearly full"))
	}
	c = change.RollbackConsent{After: q.Since, Target: q.Typed, To: shown.End, History: shown.History, Highest: q.Location.Highest, OldValues: q.OldValues}
	for _, m := range members {
		if m.Needed && m.Copy != nil && !m.CanCarry && !q.OldValues {
			return c, fmt.Errorf("holdfast on %s is too old to carry passwords and sequences forward: upgrade it, or add --old-values", m.Node)
		}
		if m.Copy != nil && m.Copy.End.Same(shown.End) {
			c.Copies = append(c.Copies, cluster.Member{Node: cluster.NodeID(m.Node), Incarnation: m.Copy.Incarnation})
		}
	}
	return c, nil
}

// begin lets the proxies hold their clients, and stops the primary.
func (rn *Runner) begin(self cluster.Member, consent change.RollbackConsent) (since uint64, err error) {
	ctx := rn.proc.Ctx // the rollback outlasts the command
	undrain, _, err := rn.parts.Proxies.Drain(ctx)
	if err != nil {
		return 0, process.Refusal(err)
	}
	rn.mu.Lock() // no step sees the new phase before the tracker knows who began it
	defer rn.mu.Unlock()
	r, err := rn.store.Update(ctx, func(r *cluster.ClusterState) error {
		return process.Refusal(change.BeginRollback(r, self, consent))
	})
	if err != nil {
		undrain()
		return 0, err
	}
	rn.proc.Log.Info("rollback", "phase", r.Rollback.Phase, "target", consent.Target, "timeline", consent.To.Timeline, "lsn", consent.To.End.Text())
	rn.undrain = undrain
	rn.tracker.Begin(r.Rollback)
	rn.proc.Tell(cluster.Applied{Version: r.Version, Epoch: r.Epoch})
	wait.Signal(rn.begun)
	return r.Rollback.Since, nil
}
