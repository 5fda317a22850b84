//go:build linux

package setupcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"os/user"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node"
	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/aptguard"
	"github.com/holdfast-db/holdfast/internal/node/guard"
	"github.com/holdfast-db/holdfast/internal/node/maintenance"
	"github.com/holdfast-db/holdfast/internal/node/orchestrator"
	"github.com/holdfast-db/holdfast/internal/node/pgversion"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/sdnotify"
	"github.com/holdfast-db/holdfast/internal/node/server"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
)

func newNodeCmd(env command.Env) *cobra.Command {
	var file string
	var check, debug bool
	cmd := &cobra.Command{
		Use:   "node --config FILE",
		Short: "Run the cluster agent on this host",
		Long: "Run the agent in the foreground. It manages Postgres in postgres.data, votes in Raft and performs\n" +
			"failovers. Postgres keeps running across an agent restart, but a primary that can be replaced is\n" +
			"stopped after 2 s without an agent. Generate the configuration with `holdfast cluster init`.",
		Example: "  holdfast node --config /etc/holdfast/orders/node.yaml --check\n  holdfast node --config /etc/holdfast/orders/node.yaml",
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := localnode.LoadConfig(env, file)
			if err != nil {
				return err
			}
			if check {
				return checkNode(cmd.Context(), env, c)
			}
			return runNode(cmd.Context(), env, c, cmp.Or(file, env.Getenv("HOLDFAST_CONFIG")), debug, nil)
		},
	}
	cmd.Flags().StringVar(&file, "config", "", "path to node.yaml (default: $HOLDFAST_CONFIG)")
	cmd.Flags().BoolVar(&check, "check", false, "check the configuration and this host, then exit without changes")
	cmd.Flags().BoolVar(&debug, "debug", false, "enable debug logging")
	cmd.AddCommand(newNodeStopCmd(env), newNodePodCmd(env), newNodeCheckArchivesCmd(env), newNodePatchCmd(env))
	return cmd
}

// newNodeCheckArchivesCmd is for `cluster deploy --dry-run`, on a host that has nothing installed yet.
func newNodeCheckArchivesCmd(env command.Env) *cobra.Command {
	var file string
	var write bool
	cmd := &cobra.Command{
		Use: "check-archives --config FILE", Short: "Check that this host can read the archives in node.yaml", Hidden: true,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := localnode.LoadConfig(env, file)
			if err != nil {
				return err
			}
			if write {
				return node.CheckBucketKeys(cmd.Context(), c)
			}
			return node.CheckArchiveAccess(cmd.Context(), c)
		},
	}
	cmd.Flags().StringVar(&file, "config", "", "path to node.yaml")
	cmd.Flags().BoolVar(&write, "write", false, "write, read and delete an object, to try a new key")
	return cmd
}

// newNodePatchCmd is for the unit holdfast-patch@.service.
func newNodePatchCmd(env command.Env) *cobra.Command {
	return &cobra.Command{
		Use: "patch JOB", Short: "Refresh apt's lists, or install a version of PostgreSQL's packages", Hidden: true,
		Args: command.WantArgs(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return aptguard.RunJob(cmd.Context(), args[0], env.Stderr)
		},
	}
}

// nodeOptions checks what the configuration alone cannot say.
func nodeOptions(ctx context.Context, env command.Env, c *config.Node) (process.Options, error) {
	o := process.Options{Config: c, Version: env.Version}
	id, err := pki.LoadIdentity(c.Identity)
	if errors.Is(err, os.ErrNotExist) {
		err = fmt.Errorf("%w. Copy the whole directory %s from the output of `holdfast cluster init` here", err, c.Node)
	}
	if err != nil {
		return o, c.At("identity", err)
	}
	conf, err := id.TLS()
	if err != nil {
		return o, c.At("identity", err)
	}
	if err := node.CheckCertificate(conf, c.Node, time.Now()); err != nil {
		return o, c.At("identity", err)
	}
	if _, err := server.ReadToken(c.HTTP); err != nil {
		return o, c.At("http.token", err)
	}
	if o.Exe, err = os.Executable(); err != nil {
		return o, fmt.Errorf("find the holdfast binary: %w", err)
	}
	self, _ := c.Self()
	if self.Witness {
		return o, nil
	}
	if o.BinDir, err = pgversion.BinDir(ctx, c); err != nil {
		return o, c.At("postgres.bin", err)
	}
	if err := checkRules(c); err != nil {
		return o, err
	}
	if !node.InMemory(c.Run) {
		return o, command.WithCode(command.ExitRefused, c.At("run", fmt.Errorf("%s is not in memory (tmpfs): its settings would survive a reboot and could let a former primary acknowledge unreplicated commits. "+
			"Use a directory under /run, or under /dev/shm if /run is on disk (as in some containers)", c.Run)))
	}
	if err := node.CheckReach(ctx, c); err != nil {
		return o, command.WithCode(command.ExitRefused, err)
	}
	if env.Root {
		if _, err := user.Lookup(c.Postgres.User); err != nil {
			return o, c.At("postgres.user", fmt.Errorf("no such user, and Postgres never runs as root: create it with `adduser --system --group %s`, or choose another", c.Postgres.User))
		}
		o.OSUser = c.Postgres.User
	}
	if refused := node.CheckHost(ctx, o); len(refused) > 0 {
		err = c.At(refused[0].Key, refused[0].Err)
		if refused[0].Key == "members" { // the port
			err = cmp.Or(maintenance.CheckNoPostgres(ctx, c), err)
		}
		return o, command.WithCode(command.ExitRefused, err)
	}
	return o, nil
}

func checkNode(ctx context.Context, env command.Env, c *config.Node) error {
	if err := node.CheckEdit(cmp.Or(maintenance.ConfigInForce(ctx, c.File()), c), c); err != nil {
		return command.WithCode(command.ExitRefused, err)
	}
	o, err := nodeOptions(ctx, env, c)
	if err != nil {
		return err
	}
	if problems := append(node.CheckPorts(ctx, c), node.CheckHostServices(c), node.CheckDirectory(ctx, o), node.CheckArchives(ctx, c), node.CheckFiles(ctx, o)); errors.Join(problems...) != nil {
		return command.WithCode(command.ExitRefused, errors.Join(problems...))
	}
	self, _ := c.Self()
	what := "data at " + c.Postgres.Data
	if self.Witness {
		what = "a witness"
	}
	_, err = fmt.Fprintf(env.Stdout, "Checks passed: node %s of cluster %s, %s, with %d other members.\n", c.Node, c.Cluster, what, len(c.Members)-1)
	return err
}

func runNode(ctx context.Context, env command.Env, c *config.Node, file string, debug bool, platform orchestrator.Platform) error {
	neighbours := priority.Shared
	if platform != nil {
		neighbours = priority.Alone
	}
	levels := priority.Raise(neighbours)
	o, err := nodeOptions(ctx, env, c)
	if err != nil {
		return err
	}
	if admin.AgentRuns(ctx, c.Run) {
		return command.WithCode(command.ExitRefused, fmt.Errorf("another agent is using the runtime directory %s: stop it first", c.Run))
	}
	if problems := node.CheckPorts(ctx, c); len(problems) > 0 { // before anything is made
		return command.WithCode(command.ExitRefused, errors.Join(problems...))
	}
	level := slog.LevelInfo
	if debug {
		level = slog.LevelDebug
	}
	o.Log = slog.New(slog.NewTextHandler(env.Stderr, &slog.HandlerOptions{Level: level}))
	notifier := sdnotify.Start(o.Log)
	defer notifier.Close()
	o.Notify, o.Platform = notifier.Notify, platform
	o.Reread = func(ctx context.Context) (*config.Node, error) {
		next, err := localnode.LoadConfig(env, file)
		if err == nil {
			err = node.CheckEdit(c, next)
		}
		if err == nil {
			_, err = nodeOptions(ctx, env, next)
		}
		return next, err
	}
	o.Log.Info("process priorities", "agent_nice", levels.Own.Nice, "postgres_nice", levels.Supervised.Nice)
	o.Calm = process.TuneRuntime()
	if self, _ := c.Self(); !self.Witness && env.Getenv(node.UnguardedEnv) == "" {
		if o.Guard, err = guard.Start(o.Exe, file, os.Environ()); err != nil {
			return command.InfraError(err)
		}
	}
	err = node.Run(ctx, o)
	if errors.Is(err, process.ErrRefused) {
		return command.WithCode(command.ExitRefused, err)
	}
	if ctx.Err() != nil && err == nil {
		return nil
	}
	return command.InfraError(err)
}
