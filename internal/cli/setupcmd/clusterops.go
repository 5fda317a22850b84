//go:build linux

package setupcmd

import (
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
	"github.com/holdfast-db/holdfast/internal/node/backup"
)

// onAgent makes cmd call run with the local agent's client and print the result.
func onAgent(env command.Env, cmd *cobra.Command, run func(ctx context.Context, c admin.Client, args []string) (string, error)) *cobra.Command {
	var f localnode.Agent
	f.Register(cmd)
	if cmd.Args != nil {
		cmd.ValidArgsFunction = localnode.CompleteNodes(env, &f)
	}
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		client, err := f.Client(env)
		if err != nil {
			return err
		}
		text, err := run(cmd.Context(), client, args)
		switch {
		case err == nil:
			_, err = fmt.Fprintln(env.Stdout, text)
		case cmd.Context().Err() != nil:
			err = command.WithCode(command.ExitInterrupted, errors.New("interrupted: run the command again to finish it"))
		}
		return err
	}
	return cmd
}

// confirmStep runs a check and asks for confirmation if it returns a warning.
func confirmStep(ctx context.Context, env command.Env, c admin.Client, q api.ClusterRequest, yes bool) error {
	warning, err := c.Step(ctx, q)
	if err != nil || warning == "" {
		return localnode.WithExitCode(err)
	}
	return command.Confirm(env, yes, warning)
}

func memberNames(s api.Status, match func(api.Member) bool) (names []string) {
	for _, m := range s.Members {
		if match(m) {
			names = append(names, m.Node)
		}
	}
	return names
}

func newClusterLeaveCmd(env command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "leave NODE", Short: "Remove a member from a running cluster",
		Long: "Remove NODE, whether it is running or dead. A primary switches over first. The node's certificates\n" +
			"are revoked, its replication slots are dropped, and its Postgres and agent stop. Its files stay.\n\n" +
			"The command asks for confirmation if only two members or no synchronous standby would remain,\n" +
			"or if mode required could no longer spare a host.",
		Example: "  holdfast cluster leave a", Args: command.WantArgs(1, 1),
	}
	yes := cmd.Flags().Bool("yes", false, "do not ask for confirmation")
	return onAgent(env, cmd, func(ctx context.Context, c admin.Client, args []string) (string, error) {
		name := args[0]
		s, err := c.Status(ctx)
		switch all := memberNames(s, func(api.Member) bool { return true }); {
		case err != nil:
			return "", localnode.WithExitCode(err)
		case slices.Contains(s.Removed, name):
			return name + " has already left the cluster.", nil
		case !slices.Contains(all, name):
			return "", fmt.Errorf("%s is not a member of cluster %s (members: %s)", name, s.Cluster, strings.Join(all, ", "))
		}
		if err := confirmStep(ctx, env, c, api.ClusterRequest{Step: api.StepCheckLeave, Node: cluster.NodeID(name)}, *yes); err != nil {
			return "", err
		}
		if name == s.Primary {
			if err := localnode.ConfirmSwitchover(ctx, env, c, s, "", *yes); err != nil {
				return "", err
			}
		}
		text := fmt.Sprintf("Removed %s and revoked its certificates. On its host, run `systemctl disable --now holdfast-node@%s`.", name, s.Cluster)
		if issued, _ := c.Proxies(ctx, api.ProxyRequest{}); len(issued.Credentials) > 0 { // asked first, because this agent may be the one that leaves
			text += "\nRunning proxies follow by themselves, but a proxy on a new host knows only its file. " +
				"`holdfast cluster deploy` updates those that it has installed. Set this in every other copy of proxy.yaml:\n  " + s.AgentsLine(name)
		}
		return text, localnode.WithExitCode(c.Leave(ctx, name, func(line string) { fmt.Fprintln(env.Stdout, line) }))
	})
}

func newClusterSetCmd(env command.Env) *cobra.Command {
	var q api.ClusterRequest
	cmd := &cobra.Command{
		Use: "set [--mode MODE] [--k N] [--cross-zone]", Short: "Change the replication mode or the number of acknowledgements",
		Long: "Change synchronous replication for the whole cluster, without a restart. The values in node.yaml\n" +
			"apply only at bootstrap. A change that would block commits is refused.",
		Example: "  holdfast cluster set --k 2\n  holdfast cluster set --mode required\n  holdfast cluster set --cross-zone",
	}
	mode := cmd.Flags().String("mode", "", "with too few standbys: preferred (degrade) or required (block commits)")
	cmd.Flags().IntVar(&q.K, "k", 0, "number of standbys that must flush each commit")
	crossZoneFlag(cmd, &q.CrossZone, "; --cross-zone=false turns it off")
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		if cmd.Flags().Changed("mode") {
			m, ok := map[string]cluster.Mode{config.ModePreferred: cluster.Preferred, config.ModeRequired: cluster.Required}[strings.ToLower(*mode)]
			if !ok {
				return fmt.Errorf("--mode %s: use preferred or required", *mode)
			}
			q.Mode = &m
		}
		switch {
		case cmd.Flags().Changed("k") && q.K < 1:
			return fmt.Errorf("--k %d: use 1 or more", q.K)
		case q == api.ClusterRequest{}:
			return errors.New("nothing to change: give --mode, --k or --cross-zone; `holdfast status` shows the current values")
		}
		return nil
	}
	return onAgent(env, cmd, func(ctx context.Context, c admin.Client, _ []string) (string, error) {
		s, err := c.SetReplication(ctx, q)
		text := fmt.Sprintf("Mode is %s and k is %d.", s.Mode, s.WantK)
		if zones := s.ZoneSummary(); zones != "" {
			text += " Zones: " + zones + "."
		} else if q.CrossZone != nil {
			text += " Cross-zone commits are off."
		}
		if s.K < s.WantK {
			text += fmt.Sprintf(" Only %d standbys are synchronous now; see `holdfast status`.", len(s.S))
		}
		return text, localnode.WithExitCode(err)
	})
}

func newClusterStopCmd(env command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "stop", Short: "Stop Postgres on all members",
		Long: "Shut down the primary and then the standbys, without a failover. They stay down until `holdfast cluster\n" +
			"start`, even across reboots. The agents keep running. The command asks for confirmation on a terminal.\n\n" +
			"It then waits until the archive has the last commit. If that fails, it says what is missing and exits with 2.",
		Example: "  holdfast cluster stop",
	}
	yes := cmd.Flags().Bool("yes", false, "do not ask for confirmation")
	return onAgent(env, cmd, func(ctx context.Context, c admin.Client, _ []string) (string, error) {
		if !*yes && command.IsTerminal(env.Stdin) {
			if err := command.Confirm(env, false, "This disconnects all clients and stops Postgres on every member."); err != nil {
				return "", err
			}
		}
		s, err := c.StopCluster(ctx)
		text := fmt.Sprintf("Stopped cluster %s. Start it with `holdfast cluster start`.", s.Cluster)
		if away := memberNames(s, func(m api.Member) bool { return m.Fenced && !m.Answers }); len(away) > 0 {
			text += "\nUnreachable, so Postgres may run until the agent reconnects: " + strings.Join(away, ", ") + "."
		}
		if err == nil {
			return text, awaitLastCommit(ctx, c, s)
		}
		return text, localnode.WithExitCode(err)
	})
}

func newClusterStartCmd(env command.Env) *cobra.Command {
	return onAgent(env, &cobra.Command{
		Use: "start", Short: "Start Postgres on all members after `cluster stop`",
		Long: "Start the standbys and then the primary, and wait until it accepts writes. The agents must be running.\n" +
			"A standby that was fenced before `holdfast cluster stop` stays fenced.",
		Example: "  holdfast cluster start",
	}, func(ctx context.Context, c admin.Client, _ []string) (string, error) {
		s, err := c.StartCluster(ctx)
		text := fmt.Sprintf("Cluster %s is accepting writes on %s.", s.Cluster, s.Primary)
		for _, name := range memberNames(s, func(m api.Member) bool { return m.Fenced }) {
			text += fmt.Sprintf("\n%s stays fenced until `holdfast unfence %[1]s`.", name)
		}
		return text, localnode.WithExitCode(err)
	})
}

func newClusterRecoverCmd(env command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "recover", Short: "Restart the cluster from this node after losing a majority",
		Long: "Make this node the primary and only member, when a majority of the hosts is lost for good. Run it on\n" +
			"the survivor, with its agent running. The command shows what may be lost and asks for confirmation.\n" +
			"All other members are removed; add new ones with `holdfast cluster join`.\n\n" +
			"The node first replays the WAL that the archive has beyond its own. The command refuses if the archive\n" +
			"cannot be read, or has commits that the node cannot replay.\n\n" +
			"It also refuses while another member's Postgres shows signs of life, or a primary writes to the archive. If the\n" +
			"agent stops or a member returns before this node is about to accept writes, the recovery is rolled back.\n" +
			"After that it is final, even if no client has connected yet.",
		Example: "  holdfast cluster recover",
	}
	var allowUnreplayed bool
	localnode.AllowUnreplayedFlag(cmd, &allowUnreplayed)
	yes := cmd.Flags().Bool("yes", false, "do not ask for confirmation")
	return onAgent(env, cmd, func(ctx context.Context, c admin.Client, _ []string) (string, error) {
		var declined error
		s, err := c.Recover(ctx, allowUnreplayed, func(warning string) error {
			declined = command.Confirm(env, *yes, warning)
			return declined
		})
		if declined != nil {
			return "", declined
		}
		if _, unknown := errors.AsType[*admin.UnfinishedRecoveryError](err); unknown {
			fmt.Fprintln(env.Stderr, "Warning: the recovery may go on without this command, or be final already. Keep the other members off, or they\n"+
				"may accept writes that the recovered cluster lacks. With the agent running, run this command again to finish it.")
		}
		if err != nil {
			return "", localnode.WithExitCode(err)
		}
		state := "It is accepting writes without a standby"
		if !s.Open {
			state = "In mode required it rejects clients until it has standbys, or until `holdfast cluster set --mode preferred`"
		}
		return fmt.Sprintf("Recovered cluster %s on %s (timeline %d). %s.\nAdd members with `holdfast cluster join`, and give clients the new `holdfast dsn`.%s",
			s.Cluster, s.Primary, s.Timeline, state, localnode.SubscriptionGaps(ctx, c, s)), nil
	})
}

// drainWithin is how long `cluster stop` waits for the archive.
const drainWithin = 10 * time.Second

// awaitLastCommit waits until the archive of a stopped cluster is complete.
func awaitLastCommit(ctx context.Context, c admin.Client, s api.Status) error {
	if s.Archive.URL == "" && !s.Archive.Command {
		return nil
	}
	if err := backup.Drain(ctx, drainWithin, func(req backup.Request) (backup.Response, error) { return c.Backup(ctx, req) }); err != nil {
		return command.InfraError(fmt.Errorf("cluster %s is stopped, but its archive is not known to be complete: %w.\n"+
			"Keep every member's disk, and the agent of %s, until `holdfast status` shows no archive alarm.\n"+
			"If that host or its data is lost, run `holdfast cluster start` to promote a standby, and then stop again", s.Cluster, err, s.Primary))
	}
	return nil
}
