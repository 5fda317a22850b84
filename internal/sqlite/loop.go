package sqlite

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/alerts"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/primary"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/role"
	"github.com/holdfast-db/holdfast/internal/sqlite/standby"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	roleRetry = 250 * time.Millisecond
	// lonePatience is how long a lone host asks the bucket before it starts without an answer.
	lonePatience = 10 * time.Second
)

// loop carries out the steps that role.Next chooses, and keeps what one step leaves for the next.
type loop struct {
	*node
	state role.State
	began time.Time

	history   replica.History // of the last survey
	tenure    primary.Tenure  // of the last promotion
	fence     error           // the refusal of the last claim that has stopped this primary
	contacted bool            // the bucket has answered once
	told      string          // the last reason for having no role that was logged

	attempted time.Time // when the last survey began
	claims    int       // of this process before that
}

// runRoles returns when the host must exit or restart. The outcome says why.
func (n *node) runRoles(ctx context.Context) (restarts bool, cause role.Outcome) {
	defer n.host.Receiver.Close()
	l := &loop{node: n, began: time.Now()}
	if n.options.promotion != nil {
		l.state.Step = role.Promote
	}
	for {
		step := l.state.Step
		outcome := l.classify(ctx, l.carryOut(ctx))
		if outcome.Event != role.Done {
			cause = outcome
		} else if step != role.StepDown { // which may be the last step before an exit
			cause = role.Outcome{}
		}
		l.state = role.Next(n.options.policy, l.state, l.facts(ctx, outcome))
		l.settle(step, outcome)
		if l.state.Step == role.Exit || l.state.Step == role.Restart {
			return l.state.Step == role.Restart, cause
		}
		if !l.pause(ctx) {
			return false, role.Outcome{}
		}
	}
}

func (l *loop) carryOut(ctx context.Context) (outcome role.Outcome) {
	switch l.state.Step {
	case role.Survey:
		return role.Fail(l.survey(ctx))
	case role.Lead:
		return l.lead(ctx)
	case role.LeadAlone:
		return l.leadAlone(ctx)
	case role.TakeOver:
		return l.takeOver(ctx)
	case role.Promote:
		return l.promoteStopped(ctx)
	case role.StandBy:
		l.host.Guest.End()
		l.openStandIn(ctx)
		l.tenure, outcome = standby.Run(ctx, l.host, l.promotions)
		return outcome
	case role.Serve:
		return primary.RunPromoted(ctx, l.host, l.tenure)
	case role.AwaitPromotion:
		return l.awaitPromotion(ctx)
	case role.AwaitRival:
		return l.awaitRival(ctx)
	case role.AwaitSuccessor:
		l.awaitSuccessor(ctx)
		return outcome
	}
	return l.stepDown(ctx)
}

// survey also lets a standby that has restarted keep its primary running while the bucket is down.
func (l *loop) survey(ctx context.Context) (err error) {
	h := l.host
	l.attempted, l.claims = time.Now(), h.Claims
	if l.options.policy != role.Replicate && h.Dir.Role == replica.RoleStandby {
		if _, err := h.Receiver.Resume(ctx, h.Dial, h.Dir.Node); err != nil {
			h.Log.Warn("cannot continue the commit log, so the primary needs the bucket to go on", "error", err)
		}
	}
	if l.history, err = l.readHistory(ctx); err != nil {
		return err
	}
	l.contacted = true
	l.limitAdoption(l.history)
	if !h.Automatic {
		h.ReportWaiting(nil)
	}
	if h.Force || l.options.follows() && !h.Automatic {
		return nil
	}
	return h.RecoverCatalog(ctx, l.history)
}

// readHistory is more patient on a lone host, whose start without an answer costs a snapshot.
func (l *loop) readHistory(ctx context.Context) (history replica.History, err error) {
	if !l.isLone() {
		return l.host.Replica.History(ctx)
	}
	ctx, cancel := context.WithTimeout(ctx, lonePatience)
	defer cancel()
	_ = wait.Until(ctx, roleRetry, func() bool { // either way, err is the last answer
		answer, failure := l.host.Replica.History(ctx)
		if err == nil || ctx.Err() == nil {
			history, err = answer, failure
		}
		return err == nil || l.isPermanent(err)
	})
	return history, err
}

// isLone reports whether the host may start without the bucket.
func (l *loop) isLone() bool { return l.host.IsLone() && !l.host.Force && l.host.Disk.Present() }

// classify tells the kinds of failure apart.
func (l *loop) classify(ctx context.Context, o role.Outcome) role.Outcome {
	h := l.host
	is := func(target error) bool { return errors.Is(o.Err, target) }
	if ctx.Err() != nil && h.Automatic && is(context.Canceled) { // a stop that has met a start is a stop like any other
		return role.Outcome{Event: role.Stopped}
	}
	isSetback := o.Event != role.Done && o.Event != role.Stopped && o.Event != role.Promoted && o.Event != role.Replaced
	if ctx.Err() == nil && (is(statedir.ErrLost) || isSetback && h.Automatic && errors.Is(h.Disk.Writable(), statedir.ErrLost)) {
		return role.Outcome{Event: role.StateLost, Err: cmp.Or(o.Err, statedir.ErrLost)}
	}
	isUnusable := is(localfile.ErrForeign) || is(dbfile.ErrNotDatabase) || is(dbfile.ErrCorrupt)
	switch {
	case o.Event != role.Failed:
	case is(host.ErrRunning):
		o.Event = role.Rival
	case is(host.ErrOvertaken):
		o.Event = role.Overtaken
	case is(replica.ErrClaimLost):
		o.Event = role.Outbid
	case is(localfile.ErrStale), isUnusable && h.Dir.Role == replica.RolePrimary && l.history.Current != nil:
		o.Event = role.Stale
	case l.isPermanent(o.Err):
		o.Event = role.Refused
	case is(context.DeadlineExceeded):
		o.Event = role.TimedOut
	}
	return o
}

func (l *loop) isPermanent(err error) bool {
	is := func(target error) bool { return errors.Is(err, target) }
	always := []error{errkind.ErrRefused, errkind.ErrInvalid, replica.ErrFormat, replica.ErrKey, dbfile.ErrNotDatabase, dbfile.ErrCorrupt}
	isMisconfigured := !l.contacted && (is(bucket.ErrDenied) || is(bucket.ErrNoBucket))
	return isMisconfigured || slices.ContainsFunc(always, is)
}

func (l *loop) facts(ctx context.Context, o role.Outcome) role.Facts {
	h := l.host
	f := role.Facts{
		Event: o.Event, Stopping: ctx.Err() != nil, HasFile: h.Disk.Present(), Force: h.Force, IsLone: l.isLone(),
		IsPrimary: h.Dir.Role == replica.RolePrimary, IsStandby: h.Dir.Role == replica.RoleStandby, HasHistory: l.history.Current != nil,
		Claimed: h.Claims != l.claims, WasLong: time.Since(l.attempted) > time.Minute, MustStay: h.Receiver.State().Named,
	}
	mayTell := h.Notices != nil && !l.contacted && time.Since(l.began) < alarm.UsualDelay+alerts.ExitDelay
	if mayTell && l.options.policy == role.Replicate && o.Err != nil {
		h.ReportWaiting(o.Err)
		f.MustStay = h.Notices.Owes(alarm.SQLiteNoRole)
	}
	return f
}

// settle follows the choice of the next step. It draws the conclusions that hold under every policy.
func (l *loop) settle(last role.Step, o role.Outcome) {
	h := l.host
	switch o.Event {
	case role.Fenced:
		l.fence = o.Err
		h.ForgetSolitude()
	case role.Superseded, role.Stale, role.Rival:
		h.ForgetSolitude()
	}
	if last != role.Survey || l.state.Step == role.Survey {
		if !l.state.IsRacing() { // its paused application gets one attempt
			h.Guest.End()
		}
	}
	switch {
	case l.state.IsStuck:
		if l.state.Step == role.Survey && o.Err.Error() != l.told {
			l.told = o.Err.Error()
			h.Log.Warn("no role yet, trying again", "error", o.Err)
		}
		h.ReportWaiting(o.Err)
	case l.state.Step == role.Survey && !l.state.IsRacing():
		l.told = ""
		h.ReportWaiting(nil)
	case l.state.Step == role.StepDown && (o.Event == role.Stale || o.Event == role.Rival):
		h.Log.Warn("local file is not the newest state", "error", o.Err, "hint", alarm.SQLiteRollbackHint)
	}
}

// pause reports false if ctx ends first.
func (l *loop) pause(ctx context.Context) bool {
	switch l.state.Pause {
	case role.ShortPause:
		return wait.Sleep(ctx, roleRetry)
	case role.LongPause:
		return wait.Sleep(ctx, 4*l.host.FenceAfter)
	}
	return true
}

func (l *loop) stepDown(ctx context.Context) role.Outcome {
	h := l.host
	if err := h.BecomeStandby(ctx); err != nil {
		return role.Fail(err)
	}
	if l.state.Cause != role.Rival {
		return role.Outcome{}
	}
	if history, err := h.Replica.History(ctx); err == nil && history.Current != nil && history.Current.Node == h.Dir.Node {
		return role.Outcome{Event: role.StateCopied, Err: host.ErrCopied}
	}
	return role.Outcome{}
}
