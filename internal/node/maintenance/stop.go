package maintenance

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/guard"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// The sum of these must stay below TimeoutStopSec in the systemd unit, and below the
// Helm chart's terminationGracePeriodSeconds.
const (
	configWithin    = 3 * time.Second
	handOverWithin  = 35 * time.Second
	drainWithin     = 5 * time.Second
	agentExitWithin = 10 * time.Second
	fastStopWithin  = time.Minute
	archiveWithin   = 5 * time.Second
)

// costWithin is part of handOverWithin.
const costWithin = 5 * time.Second

// ArchiveFunc uploads the WAL that a stopped server has left. last is the status before the stop.
type ArchiveFunc func(ctx context.Context, c *config.Node, last api.Status, self api.Member) error

// StopNode prepares this host for a shutdown: it switches over if it can, then stops the agent
// and Postgres. The agent goes first, because it would restart Postgres.
func StopNode(ctx context.Context, o process.Options, archive ArchiveFunc, progress io.Writer) error {
	if _, err := os.Stat(o.Config.Run); errors.Is(err, fs.ErrNotExist) {
		if PostgresRuns(o.Config) {
			return o.Config.At("run", fmt.Errorf("%s does not exist, but Postgres runs in %s: if you have changed this path, change it back until the node is stopped", o.Config.Run, o.Config.Postgres.Data))
		}
		return nil // nothing has run since the host booted
	}
	var raft unix.Stat_t // root must not take over the files of an unprivileged agent
	if unix.Lstat(filepath.Join(o.Config.State, "register"), &raft) == nil && int(raft.Uid) != os.Geteuid() {
		return fmt.Errorf("the agent runs as user %d: run this command as that user", raft.Uid)
	}
	var last api.Status
	agent := admin.Client{Socket: api.AdminSocket(o.Config.Run)}
	switch pidfd, err := openAgent(ctx, agent.Socket); {
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, unix.ECONNREFUSED):
	case err != nil:
		return fmt.Errorf("find the agent: %w", err)
	default:
		defer func() { _ = unix.Close(pidfd) }()
		StepDown(ctx, agent, progress)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		last, _ = agent.Status(ctx)
		if text := member(last, o.Config.Node).Alarms[alarm.ConfigInvalid]; text != "" {
			fmt.Fprintf(progress, "Warning: correct this before the node starts again: %s\n", text)
		}
		if err := terminate(pidfd); err != nil {
			return fmt.Errorf("stop the agent: %w", err)
		}
	}
	if self, _ := o.Config.Self(); self.Witness {
		return nil
	}
	if err := guard.StopPostgres(context.WithoutCancel(ctx), o, fastStopWithin); err != nil {
		return err
	}
	if err := CheckNoPostgres(ctx, o.Config); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, archiveWithin)
	defer cancel()
	if err := archive(ctx, o.Config, last, member(last, o.Config.Node)); err != nil {
		fmt.Fprintf(progress, "Warning: %v. The next primary uploads those that were acknowledged.\n", err)
	}
	return nil
}

// StepDown switches over if this node is the primary, and takes it out of the synchronous standbys.
// It reports a failure only to progress, because the node stops anyway.
func StepDown(ctx context.Context, agent admin.Client, progress io.Writer) {
	agent.Warnings = progress
	if err := handOver(ctx, agent, progress); err != nil && ctx.Err() == nil {
		if !errors.Is(err, errStopped) {
			fmt.Fprintf(progress, "Stopping without a switchover: %v.\n", err)
		}
		_, _ = agent.Backup(ctx, backup.Request{Op: backup.OpFlush}) // it takes at most 2 s
	}
	if text := costOfStop(drain(ctx, agent)); text != "" {
		fmt.Fprintf(progress, "Warning: %s.\n", text)
	}
}

// costOfStop says what a running cluster loses without the asked member, or returns "".
func costOfStop(s api.Status) string {
	s.Members = slices.Clone(s.Members)
	synchronous := 0
	for i, m := range s.Members {
		if m.Node == s.Asked {
			s.Members[i].Answers = false
		} else if m.InS && m.Answers && m.Node != s.Primary {
			synchronous++
		}
	}
	switch self := member(s, s.Asked); {
	case !s.Open:
	case s.Primary == s.Asked:
		if s.HasStandbys() && !canSwitchOver(s) {
			return "writes stop until this node runs again, or a standby with every commit can take over"
		}
	case !s.Majority():
		return "the members that are left have no majority, so writes may stop until another one runs"
	case self.InS && synchronous < s.K:
		return "too few synchronous standbys are left, so commits may wait until another one has caught up"
	case self.Role == api.RoleStandby && s.Degraded != nil:
		return "new commits are only on " + s.Primary + " until a standby has caught up"
	}
	return ""
}

var errStopped = errors.New("the cluster is stopped")

func handOver(ctx context.Context, agent admin.Client, progress io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, handOverWithin)
	defer cancel()
	s, err := agent.Status(ctx)
	for began := time.Now(); err == nil && awaitsAgents(s) && time.Since(began) < settleWithin && wait.Sleep(ctx, pollInterval); {
		s, err = agent.Status(ctx)
	}
	if err != nil || s.Primary != s.Asked {
		return err
	}
	if s.Stopped() {
		return errStopped
	}
	if !canSwitchOver(s) {
		return errors.New("no standby can be promoted")
	}
	tellCost(ctx, agent, s, progress)
	_, _ = agent.Command(ctx, cluster.Command{Kind: cluster.Drain}) // so that it does not become synchronous afterwards
	after, err := agent.Switchover(ctx, s, admin.SwitchoverOptions{Retry: settleWithin, Timeout: 3 * settleWithin})
	if err == nil {
		fmt.Fprintf(progress, "Switched over to %s.\n", after.Primary)
	} else if after.Known && !after.Majority() {
		return errors.New("too few other members are running")
	}
	return err
}

// tellCost names what the switchover loses. A shutdown cannot ask.
func tellCost(ctx context.Context, agent admin.Client, s api.Status, progress io.Writer) {
	ctx, cancel := context.WithTimeout(ctx, costWithin)
	defer cancel()
	if text := agent.SwitchoverCost(ctx, s, ""); text != "" {
		fmt.Fprintln(progress, text)
	}
}

// drain takes this node out of the synchronous standbys, so that commits do not wait for it.
// If that fails, the primary's timeouts do it later. It returns the last status that it got.
func drain(ctx context.Context, agent admin.Client) (last api.Status) {
	ctx, cancel := context.WithTimeout(ctx, drainWithin)
	defer cancel()
	if _, err := agent.Command(ctx, cluster.Command{Kind: cluster.Drain}); err != nil {
		return last
	}
	_ = wait.Retry(ctx, drainWithin, pollInterval, func() error {
		s, err := agent.Status(ctx)
		if err != nil {
			return err
		}
		last = s
		if s.Open && member(s, s.Asked).InS {
			return errors.New("still synchronous")
		}
		return nil
	})
	return last
}
