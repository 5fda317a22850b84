package maintenance

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// RollingRestart restarts Postgres on one member at a time. The primary goes last: standbys
// must get raised limits and new versions first, and a failure there costs no writes.
type RollingRestart struct {
	Agent        admin.Client
	PendingOnly  bool          // skip members without a pending restart
	Only         string        // if set, the one member to restart
	StandbysOnly bool          // fail where the member to restart has become the primary
	Timeout      time.Duration // for each member to come back
	Progress     io.Writer
	// BeforeSwitchover, if set, runs before anything restarts if the plan ends in a switchover.
	// Its error cancels the restart.
	BeforeSwitchover func(context.Context, api.Status) error
}

// Run stops at the first member that does not come back.
func (r RollingRestart) Run(ctx context.Context) error {
	r.Agent.Warnings = r.Progress
	if _, err := r.Agent.Status(ctx); err != nil {
		return err
	}
	plan, err := r.plan(ctx)
	if ctx.Err() != nil {
		return ctx.Err()
	} else if err != nil {
		return &admin.RefusedError{Reason: fmt.Sprintf("nothing was restarted: %v", err)}
	}
	if len(plan) == 0 {
		r.say("No restart is pending.")
		return nil
	}
	s, err := r.Agent.Status(ctx)
	if last := plan[len(plan)-1]; err == nil && r.BeforeSwitchover != nil && last.Node == s.Primary && inPlaceReason(s, last) == "" {
		err = r.BeforeSwitchover(ctx, s)
	}
	if err != nil {
		return err
	}
	for i, m := range plan {
		s, err = r.restart(ctx, m)
		if ctx.Err() != nil {
			r.say("Interrupted at %s, which comes back by itself. Continue with `holdfast restart --rolling --pending`.", m.Node)
			return ctx.Err()
		} else if err != nil {
			return fmt.Errorf("the rolling restart stopped at %s: %w\n%s", m.Node, err, undo(m, plan[i+1:]))
		}
	}
	r.say("Rolling restart complete. The primary is %s.", s.Primary)
	return nil
}

func (r RollingRestart) say(format string, a ...any) { fmt.Fprintf(r.Progress, format+"\n", a...) }

// plan checks the members and returns those to restart, in order.
func (r RollingRestart) plan(ctx context.Context) (plan []api.MemberReply, err error) {
	s, err := r.awaitHealthy(ctx, min(r.Timeout, 3*settleWithin))
	if err != nil {
		return nil, fmt.Errorf("%w. Every member must be healthy or fenced: see `holdfast status`", err)
	}
	if only := member(s, r.Only); r.Only != "" && only.Postgres == "" {
		return nil, fmt.Errorf("%s is not a member that runs Postgres: see `holdfast status`", r.Only)
	}
	if len(s.PendingReload) > 0 {
		r.say("Warning: %s. A restart does not apply them.", s.ReloadAdvice())
	}
	for _, role := range []api.Role{api.RoleReader, api.RoleStandby, api.RolePrimary} {
		for _, m := range s.Members {
			if m.Role != role || r.Only != "" && m.Node != r.Only {
				continue
			}
			if m.Fenced {
				r.say("Skipping %s, which is fenced.", m.Node)
				continue
			}
			if _, err := r.Agent.OnMember(ctx, m.Node, api.OpCheckRestart); err != nil {
				return nil, err
			}
			report, err := r.report(ctx, m.Node)
			if err != nil {
				return nil, err
			}
			if !r.PendingOnly || len(report.Pending()) > 0 {
				plan = append(plan, report)
			}
		}
	}
	if len(plan) > 0 && len(s.S) > 0 && len(s.S) <= s.K {
		r.say("There is no spare synchronous standby, so commits wait while one restarts.")
	}
	return plan, nil
}

func (r RollingRestart) report(ctx context.Context, name string) (api.MemberReply, error) {
	report, err := r.Agent.OnMember(ctx, name, api.OpReport)
	if err == nil && report.Started.IsZero() {
		err = fmt.Errorf("%s is not accepting connections", name)
	}
	return report, err
}

// awaitHealthy waits until all standbys stream and have replayed what the primary has now.
func (r RollingRestart) awaitHealthy(ctx context.Context, within time.Duration) (s api.Status, err error) {
	var target wal.LSN
	err = wait.Retry(ctx, within, pollInterval, func() (err error) {
		if s, err = r.Agent.Status(ctx); err != nil {
			return err
		}
		if target == 0 && s.Open {
			target, _ = wal.ParseLSN(member(s, s.Primary).LSN)
		}
		return checkHealth(s, target)
	})
	return s, err
}

// restart restarts m according to its current role and waits until the cluster is healthy.
func (r RollingRestart) restart(ctx context.Context, m api.MemberReply) (api.Status, error) {
	s, err := r.Agent.Status(ctx)
	if err != nil {
		return s, err
	}
	if m.Node != s.Primary {
		// A standby replays from the primary's last checkpoint; without a new one it is only slower.
		_, _ = r.Agent.OnMember(ctx, s.Primary, api.OpCheckpoint)
	}
	if s, err = r.awaitHealthy(ctx, r.Timeout); err != nil {
		return s, err
	}
	switch reason := inPlaceReason(s, m); {
	case m.Node != s.Primary:
		r.say("Restarting %s.", m.Node)
		_, err = r.Agent.OnMember(ctx, m.Node, api.OpRestartStandby)
	case r.StandbysOnly:
		err = fmt.Errorf("%s has become the primary", m.Node)
	case reason != "":
		r.say("Restarting primary %s in place, because %s.", m.Node, reason)
		err = r.restartInPlace(ctx, s)
	default:
		r.say("Switching over from %s, which restarts as a standby.", m.Node)
		_, err = r.Agent.Switchover(ctx, s, admin.SwitchoverOptions{Retry: settleWithin, Timeout: r.Timeout})
	}
	if err == nil {
		err = r.awaitRestarted(ctx, m)
	}
	if err == nil && m.Node == s.Primary && len(m.Lowering) > 0 {
		err = r.awaitLowered(ctx)
	}
	if err != nil {
		return s, err
	}
	return r.awaitHealthy(ctx, r.Timeout)
}

// restartInPlace restarts the primary, and fails if another node takes over meanwhile.
func (r RollingRestart) restartInPlace(ctx context.Context, before api.Status) error {
	if err := command(ctx, r.Agent, before, cluster.Restart); err != nil {
		return err
	}
	var now api.Status
	err := wait.Retry(ctx, r.Timeout, pollInterval, func() (err error) {
		if now, err = r.Agent.Status(ctx); err == nil && !now.Open {
			err = fmt.Errorf("%s is not accepting writes%s", now.Primary, alarms(member(now, now.Primary)))
		}
		return err
	})
	if err != nil {
		return err
	}
	return now.CheckNoFailover(before.Primary)
}

// inPlaceReason returns why a switchover cannot restart the primary m, or "".
func inPlaceReason(s api.Status, m api.MemberReply) string {
	local := slices.IndexFunc(m.PendingRestart, func(name string) bool { _, ok := m.AlterSystem[name]; return ok })
	switch {
	case len(m.Lowering) > 0:
		return strings.Join(m.Lowering, ", ") + " must be lowered on the primary first"
	case local >= 0:
		return "ALTER SYSTEM set " + m.PendingRestart[local] + " for this member only"
	case !canSwitchOver(s):
		return "no standby can be promoted"
	}
	return ""
}

func (r RollingRestart) awaitRestarted(ctx context.Context, before api.MemberReply) error {
	err := wait.Retry(ctx, r.Timeout, pollInterval, func() error {
		now, err := r.report(ctx, before.Node)
		if err == nil && now.Started.Equal(before.Started) {
			err = errors.New("the old server is still running")
		} else if err == nil {
			r.say("  %s is running PostgreSQL %s.", now.Node, now.PostgresVersion)
		}
		return err
	})
	if err != nil {
		s, _ := r.Agent.Status(ctx)
		return fmt.Errorf("%w after %s%s", err, r.Timeout, alarms(member(s, before.Node)))
	}
	return nil
}

// awaitLowered gets the standbys down to the primary's lower limits. Those that only inherited
// the higher ones usually restart by themselves, so each gets a moment for that.
func (r RollingRestart) awaitLowered(ctx context.Context) error {
	s, err := r.awaitHealthy(ctx, r.Timeout)
	for _, m := range s.Members {
		if err != nil || m.Role == api.RoleWitness || m.Fenced {
			continue
		}
		var now api.MemberReply
		began := time.Now()
		err = wait.Retry(ctx, r.Timeout+settleWithin, pollInterval, func() (err error) {
			if now, err = r.report(ctx, m.Node); len(now.Lowering) > 0 && time.Since(began) < settleWithin/2 {
				return errors.New("no restart yet")
			}
			return err
		})
		switch {
		case err != nil || len(now.Lowering) == 0:
		case m.Role == api.RolePrimary:
			err = fmt.Errorf("%s has not lowered %s", m.Node, strings.Join(now.Lowering, ", "))
		default:
			_, err = r.restart(ctx, now)
		}
	}
	return err
}

// undo explains the way back after m failed.
func undo(m api.MemberReply, remaining []api.MemberReply) string {
	var b strings.Builder
	var names []string
	for _, other := range remaining {
		names = append(names, other.Node)
	}
	if len(names) > 0 {
		fmt.Fprintf(&b, "Not restarted: %s.\n", strings.Join(names, ", "))
	}
	if len(m.PendingRestart) > 0 {
		fmt.Fprintf(&b, "To undo, set the previous values or run `holdfast config unset %s`. `holdfast config list` shows values from other sources.\n", strings.Join(m.PendingRestart, " "))
	}
	if m.PendingVersion != "" {
		fmt.Fprintf(&b, "To undo the upgrade, reinstall PostgreSQL %s on %s.\n", m.PostgresVersion, m.Node)
	}
	return b.String() + "A stopped Postgres starts by itself once the cause is fixed; see postgres.log in its state directory.\nThen run `holdfast restart --rolling --pending`."
}
