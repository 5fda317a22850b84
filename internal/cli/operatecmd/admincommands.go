//go:build linux

package operatecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

func adminCmds(env command.Env) []*cobra.Command {
	simple := func(use, short, long string, kind cluster.CommandKind, done string, await ...func(api.Status, string) (string, error)) *cobra.Command {
		return localnode.WithStatusJSON(env, func(env command.Env) *cobra.Command { return newAdminCmd(env, use, short, long, kind, done, await...) })
	}
	restart := func(env command.Env) *cobra.Command {
		return withRolling(env, newAdminCmd(env, "restart", "Restart Postgres on the primary, or on all members in turn",
			"Restart Postgres on the primary, for example to apply a setting. With the default profile, the\nstandbys wait 18 s before they start a failover.", cluster.Restart, "", restarted))
	}
	return []*cobra.Command{
		localnode.WithStatusJSON(env, newSwitchoverCmd), localnode.WithStatusJSON(env, newFailoverCmd), localnode.WithStatusJSON(env, restart), localnode.WithStatusJSON(env, newAcknowledgeCmd),
		simple("pause", "Pause automatic failover", "Enter maintenance mode. Replication continues, but until `holdfast resume` a failed primary is not\n"+
			"replaced, and commits block instead of degrading to asynchronous if no standby is left.", cluster.Pause, "Automatic failover is paused until `holdfast resume`."),
		simple("resume", "Resume automatic failover", "Leave maintenance mode. If the primary is down, a failover starts immediately.", cluster.Resume, "Resumed automatic failover."),
		simple("fence NODE", "Stop Postgres on a node and keep it stopped", "Stop Postgres on NODE until `holdfast unfence`, even across agent restarts and reboots.\n\n"+
			"Fencing the primary stops all writes and causes no failover: run `holdfast switchover` first.\n"+
			"The command asks for confirmation in that case, but only on a terminal.\n"+
			"A fenced standby leaves the synchronous standbys after timing.remove. If too few are left,\n"+
			"commits wait: for timing.degrade in mode preferred. `holdfast node stop` avoids that wait.\n\n"+
			"To stop Postgres on every member, use `holdfast cluster stop`.", cluster.Fence, "", fenced),
		simple("unfence NODE", "Start Postgres on a fenced node", "Start Postgres on NODE in its current role. A standby is rewound first if it has diverged.", cluster.Unfence, "Unfenced. Follow the startup with `holdfast status`."),
		simple("reinit NODE", "Rebuild a standby from the primary", "Make the data directory of NODE a new copy of the primary. Every page is compared, and only\n"+
			"those that differ are fetched, unless you give --full. NODE first leaves the\n"+
			"synchronous standbys, so no acknowledged commit is at risk, and rejoins once it has caught up.\n"+
			"The primary's pages are checked first, if any standby streams. If some are damaged, a sound\nstandby is cloned instead. Without one, the command refuses.\n"+
			"The command warns if NODE is the last synchronous standby, and asks for confirmation on a terminal.", cluster.Reinit, "Rebuild scheduled. Follow its progress with `holdfast status`."),
	}
}

// newAdminCmd builds a command that sends one admin command to the agent. It prints done, or the
// message from await once the command has taken effect.
func newAdminCmd(env command.Env, use, short, long string, kind cluster.CommandKind, done string, await ...func(api.Status, string) (string, error)) *cobra.Command {
	var f localnode.Agent
	example := "  holdfast " + strings.ReplaceAll(use, "NODE", "b")
	needsNode := strings.Contains(use, "NODE")
	var yes, full, noCheck bool
	cmd := &cobra.Command{Use: use, Short: short, Long: long, Example: example, RunE: func(cmd *cobra.Command, args []string) error {
		c := cluster.Command{Kind: kind, FullCopy: full}
		var target string
		if costs := costsOf[kind]; needsNode || costs != nil || kind == cluster.Restart {
			s, err := resolveTarget(cmd.Context(), env, &f, &c, args)
			if err != nil {
				return err
			}
			target = cmp.Or(string(c.Node), s.Primary)
			if text := lastStandbyWarning(s, target); kind == cluster.Reinit && text != "" {
				fmt.Fprintln(env.Stderr, text)
			}
			cost := ""
			if costs != nil {
				cost = costs(s, string(c.Node))
			}
			if cost != "" {
				if err := command.Confirm(env, yes || !command.IsTerminal(env.Stdin), cost); err != nil { // only a terminal is prompted
					return err
				}
			}
			if kind == cluster.Reinit && !noCheck {
				if err := (&pagesClient{f, env}).checkBeforeReinit(cmd.Context(), s, target); err != nil {
					return err
				}
			}
		}
		if _, err := f.Command(cmd.Context(), env, c); err != nil {
			return err
		}
		said := done
		for _, outcome := range await {
			var err error
			if said, err = awaitOutcome(cmd.Context(), env, &f, target, outcome); err != nil {
				return err
			}
		}
		_, err := fmt.Fprintln(env.Stdout, said)
		return err
	}}
	f.Register(cmd)
	if needsNode {
		cmd.Args, cmd.ValidArgsFunction = command.WantArgs(1, 1), localnode.CompleteNodes(env, &f)
	}
	if kind == cluster.Reinit {
		cmd.Flags().BoolVar(&full, "full", false, "copy everything into new files")
		cmd.Flags().BoolVar(&noCheck, "no-check", false, "do not check the primary's pages first")
	}
	if costsOf[kind] != nil {
		cmd.Flags().BoolVar(&yes, "yes", false, "do not ask for confirmation")
	}
	return cmd
}

// resolveTarget returns the current status and sets c.Node to the node in args, if there is one.
// It fails if that node is not a member.
func resolveTarget(ctx context.Context, env command.Env, f *localnode.Agent, c *cluster.Command, args []string) (api.Status, error) {
	s, err := f.Status(ctx, env)
	if err != nil || len(args) == 0 {
		return s, err
	}
	c.Node = cluster.NodeID(args[0])
	var names []string
	for _, m := range s.Members {
		if m.Node == args[0] {
			return s, nil
		}
		names = append(names, m.Node)
	}
	return s, fmt.Errorf("%s is not a member of cluster %s (members: %s)", args[0], s.Cluster, strings.Join(names, ", "))
}

// costsOf holds the commands that may need confirmation. Each function returns the warning for the
// current status, or "" if there is nothing to confirm.
var costsOf = map[cluster.CommandKind]func(s api.Status, target string) string{cluster.Fence: fenceCost, cluster.Resume: resumeCost, cluster.Reinit: reinitCost}

// reinitCost returns no warning for the primary, because the agent refuses to rebuild it.
func reinitCost(s api.Status, target string) string {
	if s.Primary == target {
		return ""
	}
	return fmt.Sprintf("This replaces the data directory of %s with a copy of the primary, or of a sound standby if the primary has damaged pages.", target)
}

// lastStandbyWarning says what commits lose while target is rebuilt, or returns "" if enough synchronous standbys remain.
func lastStandbyWarning(s api.Status, target string) string {
	remaining := 0
	for _, m := range s.Members {
		if m.InS && m.Node != target && m.Node != s.Primary && m.State == api.StateStreaming {
			remaining++
		}
	}
	switch {
	case target == s.Primary || !slices.Contains(s.S, target) || remaining >= s.K:
		return ""
	case s.Mode == config.ModeRequired:
		return fmt.Sprintf("Warning: commits need %s. In mode required, it is rebuilt only once another standby can take its place.", target)
	case remaining > 0:
		return fmt.Sprintf("Warning: until %s has caught up again, each commit reaches fewer than %d standbys.", target, s.K)
	}
	return fmt.Sprintf("Warning: %s is the last synchronous standby. Until it has caught up again, new commits are only on %s, and there is no automatic failover.", target, s.Primary)
}

// unseenPrimary returns a warning if the primary's agent is unreachable. Its Postgres may still be
// running, so a failover could leave two primaries.
func unseenPrimary(s api.Status) string {
	for _, m := range s.Members {
		if m.Node == s.Primary && !m.Answers {
			return fmt.Sprintf("The agent on primary %s is unreachable. If Postgres is still running there, stop it first: its clients could hang or lose writes.", m.Node)
		}
	}
	return ""
}

// resumeCost warns if resuming would start a failover while no agent can stop the old primary.
func resumeCost(s api.Status, _ string) string {
	if text := unseenPrimary(s); s.Paused && text != "" {
		return text + "\nAfter `holdfast resume` the cluster fails over."
	}
	return ""
}

// fenceCost warns if fencing target would stop all writes.
func fenceCost(s api.Status, target string) string {
	if s.Primary != target || s.Electing || slices.ContainsFunc(s.Members, func(m api.Member) bool { return m.Node == target && m.Fenced }) {
		return ""
	}
	if s.Single() {
		return fmt.Sprintf("%s is the only node with data: fencing it stops the database until `holdfast unfence %[1]s`.", target)
	}
	return fmt.Sprintf("%s is the primary: fencing it stops all writes until `holdfast unfence %[1]s`.\n"+
		"Run `holdfast switchover` first to stay available.", target)
}

// awaitOutcome polls the status until outcome returns a message or errRestartFailed. The agent
// replies to a command before the command has finished. Any other error from outcome describes
// what is still pending, and is reported on timeout.
func awaitOutcome(ctx context.Context, env command.Env, f *localnode.Agent, target string, outcome func(api.Status, string) (string, error)) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, switchWithin)
	defer cancel()
	why := errors.New("the agent is unreachable")
	for {
		s, err := f.Status(ctx, env)
		said := ""
		if err == nil {
			said, why = outcome(s, target)
		}
		if said != "" {
			return said, nil
		}
		if errors.Is(why, errRestartFailed) {
			return "", command.InfraError(why)
		}
		if !wait.Sleep(ctx, 50*time.Millisecond) {
			return "", command.InfraError(fmt.Errorf("the command is still in progress: %w; see `holdfast status`", why))
		}
	}
}

var errRestartFailed = errors.New("restart failed")

// restarted reports the outcome of a restart. The agent replies as soon as Postgres has stopped.
func restarted(s api.Status, primary string) (string, error) {
	if err := s.CheckNoFailover(primary); s.Open && err != nil {
		return "", fmt.Errorf("%w: %w", errRestartFailed, err)
	}
	if s.Open {
		return fmt.Sprintf("Restarted Postgres on %s. It is accepting writes.", s.Primary), nil
	}
	return "", fmt.Errorf("%s is not accepting writes yet (%s)", s.Primary, strings.Join(s.Waiting, "; "))
}

// fenced reports the outcome of a fence. The agent replies as soon as the cluster state records
// the fence, which may be before Postgres has stopped.
func fenced(s api.Status, target string) (string, error) {
	for _, m := range s.Members {
		switch {
		case m.Node != target:
		case !m.Answers:
			return fmt.Sprintf("Fence recorded, but %s is unreachable: its Postgres may run until its agent reconnects.", target), nil
		case m.State == api.StateFenced:
			return "Fenced: Postgres is down.", nil
		}
	}
	return "", fmt.Errorf("%s is still running Postgres", target)
}

func newSwitchoverCmd(env command.Env) *cobra.Command {
	var f localnode.Agent
	var requireDrain, yes bool
	cmd := &cobra.Command{
		Use: "switchover [NODE]", Short: "Switch the primary to a standby without losing a commit",
		Long: "Drain the proxies, disconnect clients, shut down the primary cleanly and promote NODE (default: the best standby).\nIf a step fails before the election, the old primary resumes.\n" +
			"Pooled sessions stay, unless they hold a LISTEN, an advisory lock, a temporary table or the like.\n\n" +
			"If it would empty unlogged tables or lose logical slots, the command names them first, and needs confirmation.",
		Example: "  holdfast switchover\n  holdfast switchover b", Args: command.WantArgs(0, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			ctx := cmd.Context()
			var c cluster.Command
			s, err := resolveTarget(ctx, env, &f, &c, args)
			if err != nil {
				return err
			}
			agent, err := f.Client(env)
			if err != nil {
				return err
			}
			if err := localnode.ConfirmSwitchover(ctx, env, agent, s, string(c.Node), yes); err != nil {
				return err
			}
			after, err := agent.Switchover(ctx, s,
				admin.SwitchoverOptions{Target: func(api.Status) string { return string(c.Node) }, Timeout: switchWithin, RequireDrain: requireDrain})
			if err != nil {
				if s.Paused && !s.Open {
					err = fmt.Errorf("%w. The cluster is paused: after `holdfast resume` it fails over automatically", err)
				}
				return localnode.WithExitCode(err)
			}
			_, err = fmt.Fprintf(env.Stdout, "Switched over to %s (epoch %d). The previous primary was %s.\n", after.Primary, after.Epoch, s.Primary)
			return err
		},
	}
	cmd.ValidArgsFunction = localnode.CompleteNodes(env, &f)
	f.Register(cmd)
	cmd.Flags().BoolVar(&yes, "yes", false, "do not ask for confirmation")
	cmd.Flags().BoolVar(&requireDrain, "require-drain", false, "refuse if a proxy is unreachable or a pooled transaction does not end within 2 s")
	return cmd
}

// switchWithin is how long an admin command waits for its result to appear in the status.
const switchWithin = 30 * time.Second
