package sqlite

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sqlite/primary"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/role"
	"github.com/holdfast-db/holdfast/internal/sqlite/standby"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// This file has the steps in which a host becomes the primary by itself.

// takeoverWait is how long a standby may need to take over from a clean stop.
const takeoverWait = 2 * time.Second

// lead starts from the file at the database's path, or from an empty one.
func (l *loop) lead(ctx context.Context) role.Outcome {
	h, history := l.host, l.history
	l.fitLease(ctx)
	if err := l.prepareFile(ctx); err != nil {
		return role.Fail(err)
	}
	e, latest, err := l.gatherEvidence(ctx, history)
	if err != nil {
		return role.Fail(err)
	}
	verdict := plan.Admit(e)
	h.Lost = e.Beat.Lost
	if o := l.refuseStranger(verdict, e, history); o.Event != role.Done {
		if o.Event == role.Superseded && h.Dir.Role == replica.RolePrimary && history.Current.Node != h.Dir.Node {
			h.Yield(false)
		}
		return o
	}
	if err := h.RequireDown(ctx, history.Newest); err != nil {
		return role.Fail(err)
	}
	if l.makesWayForStandby(ctx, e.Beat) {
		return role.Fail(host.ErrOvertaken)
	}
	if o := l.requireNewest(ctx, verdict, e, latest); o.Event != role.Done {
		return o
	}
	if o := l.requireFileMayLead(ctx); o.Event != role.Done {
		return o
	}
	current := history.Current
	if lostIdentity := h.Dir.Role == "" && current != nil && current.Host == h.Dir.Owner.Host; lostIdentity {
		_ = h.Replica.ForgetHost(ctx, current.Node) // or this host would miss its former self as a standby
	}
	isOwnEpoch := current != nil && current == history.Newest && current.Instance == h.Dir.Owner.Instance
	if resumable := verdict == plan.Admitted && !h.Force && isOwnEpoch && latest.Epoch == current.Number && h.Dir.Closing != current.Number; !resumable {
		latest = replica.Point{}
	}
	return primary.RunAdmitted(ctx, h, history, e, latest.TXID)
}

// fitLease lengthens the default lease for a bucket that was too slow for the last attempts.
func (l *loop) fitLease(ctx context.Context) {
	h, lapses, took := l.host, l.state.Lapses, time.Since(l.attempted)
	isSlow := lapses > 3 || lapses > 0 && took > time.Second // after a short outage, a test that hangs would let a standby be first
	if h.Stretch && isSlow {
		l.measureBucket(ctx, 3*time.Second+2*took)
	} else {
		h.Stretched = 0
	}
	if lapses > 0 {
		h.Stretched = max(h.Stretched, h.Fitted)
	}
	if h.Stretched > h.FenceAfter {
		h.Log.Warn("the bucket is too slow for the default lease, so a failover will take longer", "fence_after", h.Stretched)
	}
}

// measureBucket fits the lease to a bucket that is slow twice in a row. After an outage it is not.
func (l *loop) measureBucket(ctx context.Context, limit time.Duration) {
	h, lease := l.host, time.Hour
	for i := 0; i < 2 && lease > h.FenceAfter; i++ {
		ctx, cancel := context.WithTimeout(ctx, min(limit, 3*replica.RequestTimeout))
		began := time.Now()
		err := h.Replica.Probe(ctx, fmt.Sprint(h.Dir.Owner.Node, "-", i))
		if err == nil {
			_, err = h.Replica.Numbers(ctx)
		}
		cancel()
		if err != nil {
			return
		}
		lease = min(lease, failover.Stretch(time.Since(began)))
	}
	h.Stretched = lease
}

// prepareFile refuses a start that would put an empty or a torn database in place of a lost one.
func (l *loop) prepareFile(ctx context.Context) error {
	h := l.host
	if l.history.Newest == nil {
		if err := h.Replica.CheckUnused(ctx); err != nil {
			return err
		}
	}
	switch present := h.Disk.Present(); {
	case present && h.Dir.Role == replica.RoleStandby: // with --force
		sum, err := dbfile.Checksum(h.Path)
		if err == nil && h.Dir.Updating && sum != h.Dir.Checksum {
			return errkind.Refuse("%s is a torn standby: run without --force to restore it again", h.Shown)
		}
		return err
	case present:
		return nil
	case l.history.Current != nil: // the file has gone since the survey
		return host.ErrOvertaken
	case h.Dir.Role != "" && !h.Force:
		return errkind.Refuse("%s is missing and %s is empty: check the URL, or give --force to start with an empty database", h.Shown, h.Replica.URL())
	}
	h.Log.Info("no replica to restore, creating an empty database", "path", h.Shown)
	return h.Disk.MoveAside()
}

// makesWayForStandby waits if one is about to take over from a clean stop. Racing it would stop the application twice.
func (l *loop) makesWayForStandby(ctx context.Context, last replica.Heartbeat) (waited bool) {
	age := time.Since(last.Time)
	justStopped := last.Complete && !last.LeftWritable && age >= 0 && age < takeoverWait
	if !l.host.Automatic || !justStopped || l.host.Standbys(plan.MayTakeOver) != plan.MayTakeOver {
		return false
	}
	wait.Sleep(ctx, takeoverWait-age)
	return true
}

// refuseStranger ends the step for a file that belongs to another database, another URL or an earlier primary.
func (l *loop) refuseStranger(v plan.Verdict, e plan.Evidence, history replica.History) role.Outcome {
	h, current := l.host, history.Current
	isUnmarked := e.Marker.Database == ""
	switch {
	case v == plan.OtherURL:
		return role.Fail(errkind.Refuse("%s was replicated to another URL than %s: check the URL, or give --force to replicate there from now on", h.Shown, h.Replica.URL()))
	case v == plan.Superseded:
		h.Joined.Store(true)
		return role.Outcome{Event: role.Superseded, Err: l.explainSuperseded(current)}
	case v != plan.OtherDatabase:
		return role.Outcome{}
	case h.Automatic && isUnmarked && e.Empty: // the host has lost the race for the first epoch
		return role.Outcome{Event: role.Behind}
	case isUnmarked && current.Node == h.Dir.Node:
		return role.Fail(errkind.Refuse("%s has lost its _holdfast table or is another database: if a migration dropped the table, give --force once; otherwise move the file away to restore the replica", h.Shown))
	}
	err := errkind.Refuse("%s holds another database than %s: check the URL, or move the file away to restore that database", h.Replica.URL(), h.Shown)
	if isUnmarked {
		err = errkind.With(err, localfile.ErrForeign)
	}
	return role.Fail(err)
}

func (l *loop) explainSuperseded(current *replica.Epoch) error {
	const cure = "move it away to restore the replica, or give --force once to make it the newest state"
	switch h := l.host; {
	case current.Node == h.Dir.Node:
		return errkind.Refuse("%s is a stale copy, which is superseded by this host's epoch %d: %s", h.Shown, current.Number, cure)
	case h.Dir.Role != replica.RolePrimary: // a restored file, which stays its user's
		return errkind.Refuse("%s is superseded by epoch %d on %s: %s", h.Shown, current.Number, current.Host, cure)
	}
	return l.host.SupersededBy(current)
}

// requireNewest ends the step unless the files have everything that the bucket does.
func (l *loop) requireNewest(ctx context.Context, v plan.Verdict, e plan.Evidence, latest replica.Point) role.Outcome {
	h := l.host
	if v == plan.Truncated && h.Exec != "" {
		h.Log.Warn("local file lost commits that the bucket has")
		return role.Outcome{Event: role.Behind}
	}
	if v != plan.Admitted {
		err := h.AdviseOn(v, h.Disk.RequireEqual(ctx, latest))
		if errors.Is(err, errkind.ErrRefused) && !errors.Is(err, localfile.ErrUndated) && e.Marker.Database != "" {
			return role.Outcome{Event: role.Stale, Err: err}
		}
		if err != nil {
			return role.Fail(err)
		}
	}
	may := localfile.RefuseStale
	if h.Automatic {
		may = localfile.RestoreStale
	} else if h.Exec != "" {
		may = localfile.RestoreTruncated
	}
	return role.Fail(h.Directory.AdmitMembers(ctx, e, may))
}

// gatherEvidence also returns the latest point, which is zero if the replica cannot be restored.
func (l *loop) gatherEvidence(ctx context.Context, history replica.History) (e plan.Evidence, latest replica.Point, err error) {
	if latest, err = l.askBucket(ctx, history, &e); err != nil {
		return e, latest, err
	}
	err = l.host.Disk.Inspect(ctx, &e)
	return e, latest, err
}

// askBucket fills in the bucket's side of the evidence.
func (l *loop) askBucket(ctx context.Context, history replica.History, e *plan.Evidence) (latest replica.Point, err error) {
	h, current := l.host, history.Current
	e.Current, e.Node, e.Force = current, h.Dir.Node, h.Force
	if current == nil {
		return latest, nil
	}
	if e.Beat, err = h.Replica.Heartbeat(ctx, current); err != nil {
		return latest, err
	}
	if latest, err = h.Replica.Latest(ctx, current, e.Beat); errors.Is(err, replica.ErrEmpty) || errors.Is(err, replica.ErrDamaged) {
		latest = replica.Point{}
		if e.OwnEpoch() && (e.Beat.TXID > 0 || errors.Is(err, replica.ErrDamaged)) {
			h.Notices.FoundDamageAtStart(err)
		}
	} else if err != nil {
		return latest, err
	}
	e.Uploaded = dbfile.PositionOf(latest.Header)
	if e.Beat.State != replica.Starting || e.OwnEpoch() {
		return latest, nil
	}
	writer, beat, err := h.Replica.LastWriter(ctx, current) // a promotion that failed late replaces nobody
	if err == nil && writer.Node == h.Dir.Node && writer.Number == latest.Epoch {
		e.Current, e.Beat = writer, beat
	}
	return latest, err
}

// leadAlone judges the file by what this host has recorded of the bucket, and judges it again when the bucket answers.
func (l *loop) leadAlone(ctx context.Context) role.Outcome {
	h, record := l.host, l.host.Dir.Lone
	recorded := plan.Evidence{
		Current: &replica.Epoch{Database: record.Database, Number: record.Epoch, Owner: h.Dir.Owner}, Node: h.Dir.Node,
		Beat: replica.Heartbeat{State: replica.Running, Revision: record.Revision, Checkpoint: record.Checkpoint}, Uploaded: h.Disk.LastUpload(record.Epoch),
	}
	err := h.Disk.Inspect(ctx, &recorded)
	if err == nil && plan.Admit(recorded) != plan.Admitted {
		err = fmt.Errorf("%s may lack commits of its last upload", h.Shown)
	}
	if err == nil {
		err = h.Directory.AdmitMembers(ctx, recorded, localfile.RestoreNothing)
	}
	if err != nil { // only its text, because the bucket may have what the file lacks
		return role.Fail(fmt.Errorf("%s does not answer, and this host cannot start without it: %s", h.Replica.URL(), err.Error()))
	}
	return primary.RunAlone(ctx, h, recorded, func(ctx context.Context, history replica.History) (plan.Evidence, role.Outcome) {
		l.contacted, l.history = true, history
		return l.admitLater(ctx, recorded)
	})
}

// admitLater judges a file as it was before its application started.
func (l *loop) admitLater(ctx context.Context, e plan.Evidence) (plan.Evidence, role.Outcome) {
	h := l.host
	if _, err := l.askBucket(ctx, l.history, &e); err != nil {
		return e, role.Fail(err)
	}
	verdict := plan.Admit(e)
	if o := l.refuseStranger(verdict, e, l.history); o.Event != role.Done {
		return e, o
	}
	if verdict == plan.Admitted {
		return e, role.Fail(h.RequireDown(ctx, l.history.Newest))
	}
	stale := role.Outcome{Event: role.Behind, Err: errkind.Refuse("%s lacked commits that %s has when it started without the bucket: move it away to restore the replica", h.Shown, h.Replica.URL())}
	if h.Exec == "" { // its application may be writing
		stale.Event = role.Stale
	}
	return e, stale
}

func (l *loop) takeOver(ctx context.Context) role.Outcome {
	if err := l.host.RequireDown(ctx, l.history.Newest); err != nil {
		return role.Fail(err)
	}
	if err := l.requireRightToRestore(ctx); err != nil {
		return role.Fail(err)
	}
	return l.promote(ctx, standby.Request{AtStart: true}, func(failover.Promotion) {})
}

func (l *loop) promoteStopped(ctx context.Context) role.Outcome {
	if l.host.Dir.Role != replica.RoleStandby {
		return role.Fail(notStandby(l.host.Path))
	}
	request := l.options.promotion.request
	request.Replaces = l.host.Dir.Position.Epoch
	return l.promote(ctx, request, l.options.promotion.done)
}

// promote calls done once the application serves.
func (l *loop) promote(ctx context.Context, request standby.Request, done func(failover.Promotion)) role.Outcome {
	s := standby.New(l.host)
	defer s.Close()
	e, result, err := s.Promote(ctx, request)
	if err != nil {
		return role.Fail(err)
	}
	if l.tenure, err = s.TakeOver(ctx, e, result, done); err != nil {
		return role.Fail(err)
	}
	return role.Outcome{Event: role.Promoted}
}
