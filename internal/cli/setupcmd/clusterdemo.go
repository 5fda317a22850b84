//go:build linux

package setupcmd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/user"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/statustext"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/statuspage"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/provision/localcluster"
)

func newClusterDemoCmd(env command.Env) *cobra.Command {
	o := localcluster.Options{Archive: true, Proxy: true}
	cmd := &cobra.Command{
		Use:   "demo",
		Short: "Run a three-node cluster on this machine",
		Long: "Run three nodes, each with its own Postgres, and a proxy on the loopback address, in the foreground.\n" +
			"Ctrl-C stops them and removes their files. The nodes share one disk, so use this only to try commands\n" +
			"and failovers.\n\n" +
			"Requires PostgreSQL 13 to 19. Root is not needed; as root, Postgres runs as --user.",
		Example: "  holdfast cluster demo\n  holdfast cluster demo --dir /var/tmp/demo --keep    # run it again to resume",
		RunE:    func(cmd *cobra.Command, _ []string) error { return runClusterDemo(cmd.Context(), env, o) },
	}
	f := cmd.Flags()
	f.StringVar(&o.Dir, "dir", "", "directory for the cluster (default: a new temporary directory)")
	f.BoolVar(&o.Keep, "keep", false, "keep the files after Ctrl-C")
	f.BoolVar(&o.Pool, "pool", false, "let the proxy pool, so that sessions outlast a switchover")
	f.IntVar(&o.Port, "port", 15432, "Postgres port of the first node; up to 22 ports above it are used too")
	f.StringVar(&o.Profile, "profile", config.ProfileDefault, "failure detection timeouts: default, fast (half as long) or patient (tolerates a 3 s pause of a host)")
	f.StringVar(&o.User, "user", "postgres", "system user that runs Postgres when started as root")
	_ = cmd.RegisterFlagCompletionFunc("profile", cobra.FixedCompletions(config.Profiles(), cobra.ShellCompDirectiveNoFileComp))
	return cmd
}

func checkClusterDemoFlags(env command.Env, o localcluster.Options) error {
	if !slices.Contains(config.Profiles(), o.Profile) {
		return fmt.Errorf("--profile %s: the profiles are default, fast and patient", o.Profile)
	}
	if highest := 65535 - localcluster.PortSpan; o.Port < 1024 || o.Port > highest {
		return fmt.Errorf("--port %d: use a port from 1024 to %d", o.Port, highest)
	}
	if env.Root {
		if u, err := user.Lookup(o.User); err != nil || u.Uid == "0" {
			return fmt.Errorf("--user %s: name an existing unprivileged user; Postgres never runs as root", o.User)
		}
	}
	if o.Dir == "" {
		return nil
	}
	return command.CheckDir("--dir", o.Dir)
}

func runClusterDemo(ctx context.Context, env command.Env, o localcluster.Options) error {
	o.BinDir = env.Getenv("HOLDFAST_PG_BINDIR")
	if _, err := postgres.FindBinDir(o.BinDir); err != nil {
		return command.InfraError(err)
	}
	if err := checkClusterDemoFlags(env, o); err != nil {
		return err
	}
	say, began := command.NewProgress(env.Stderr), time.Now()
	defer say.Done()
	o.RuntimeDir = env.Getenv("XDG_RUNTIME_DIR")
	o.Progress = func(stage string) { say.Step(fmt.Sprintf("%3.0f s: %s", time.Since(began).Seconds(), stage)) }
	c, err := localcluster.Start(ctx, o)
	switch {
	case errors.Is(err, localcluster.ErrPortInUse):
		return command.WithCode(command.ExitRefused, fmt.Errorf("%w: choose another range with --port", err))
	case errors.Is(err, localcluster.ErrNotEmpty):
		return command.WithCode(command.ExitRefused, fmt.Errorf("--dir %w: choose a new directory", err))
	case err != nil:
		return command.InfraError(err)
	}
	o.Progress("the cluster is ready\n")
	if err = explainClusterDemo(ctx, env, c, o.Keep); err == nil {
		watchClusterDemo(ctx, c, say)
	}
	say.Step("Stopping …")
	if err = errors.Join(err, c.Stop()); err == nil && o.Keep {
		say.Step(fmt.Sprintf("Kept %s. Resume with `holdfast cluster demo --keep --dir %[1]s`.", c.Dir))
	}
	return command.InfraError(err)
}

func explainClusterDemo(ctx context.Context, env command.Env, c *localcluster.Cluster, keep bool) error {
	s, err := c.Status(ctx)
	if err != nil {
		return err
	}
	page, err := statuspage.ServeOrDefault(ctx, "", statuspage.Source{Status: c.Status, History: c.History, Indexes: c.Indexes})
	if err != nil {
		return err
	}
	alias, files := "", "removes its files"
	if program, err := os.Executable(); err == nil && !inPath(env, program) {
		alias = "  alias holdfast=" + program + "\n"
	}
	if keep {
		files = "keeps " + c.Dir
	}
	_, err = fmt.Fprintf(env.Stdout, `%[1]s
Status page: %[8]s

In another terminal:

%[4]s  export HOLDFAST_CONFIG=%[2]s PGPASSFILE=%[3]s
  psql "$(holdfast dsn --proxy --for libpq)" -c 'CREATE TABLE t (id int); INSERT INTO t VALUES (1)'
  holdfast status

Things to try (the primary is %[6]s):

  # Crash Postgres: it restarts in place, or a standby is promoted.
  kill -9 $(head -1 %[5]s/pg/postmaster.pid)
  # Crash the agent: it is restarted after two seconds.
  kill -9 $(cat %[5]s/agent.pid)
  # Freeze the agent: a standby is promoted after about 10 s. Undo with kill -CONT.
  kill -STOP $(cat %[5]s/agent.pid)
  # Change the primary without data loss.
  holdfast switchover
  # Stop Postgres on one node and start it again.
  holdfast fence c; holdfast unfence c
  # Show the times that the archive can restore.
  holdfast backup list

Ctrl-C stops the cluster and %[7]s.
`, statustext.Render(s, time.Now(), false), c.Nodes[0].ConfigFile(), c.PassFile(), alias, filepath.Join(c.Dir, s.Primary), s.Primary, files, page)
	return err
}

// inPath says whether the shell finds this very program by its name.
func inPath(env command.Env, program string) bool {
	for _, dir := range filepath.SplitList(env.Getenv("PATH")) {
		a, err1 := os.Stat(filepath.Join(dir, "holdfast"))
		b, err2 := os.Stat(program)
		if err1 == nil {
			return err2 == nil && os.SameFile(a, b)
		}
	}
	return false
}

// watchClusterDemo prints state changes and restarts agents until ctx ends.
func watchClusterDemo(ctx context.Context, c *localcluster.Cluster, say *command.Progress) {
	for last := ""; ; {
		now := time.Now().Format("15:04:05 ")
		if s, err := c.Status(ctx); err == nil {
			text := demoLine(s)
			if text != last && last != "" {
				say.Step(now + text)
			}
			last = text
			say.Live(now + text)
		}
		for _, n := range c.Nodes {
			if restarted, err := n.RestartIfExited(); err != nil {
				say.Step(now + err.Error())
			} else if restarted {
				say.Step(now + "agent " + n.Name + " exited and was restarted")
			}
		}
		if restarted, err := c.Proxy.RestartIfExited(); err != nil {
			say.Step(now + err.Error())
		} else if restarted {
			say.Step(now + "the proxy exited and was restarted")
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(200 * time.Millisecond):
		}
	}
}

// demoLine is a cluster in one line.
func demoLine(s api.Status) string {
	line := fmt.Sprintf("epoch %d: primary %s, ", s.Epoch, s.Primary)
	switch {
	case s.Electing:
		line = fmt.Sprintf("epoch %d: failover in progress", s.Epoch)
	case !s.Open:
		line += "not accepting writes yet"
	case s.Degraded != nil:
		line += "degraded to asynchronous"
	default:
		line += fmt.Sprintf("commits wait for %d of (%s)", s.K, strings.Join(s.S, ", "))
	}
	if len(s.Failovers) > 0 && s.Failovers[0].Epoch == s.Epoch && s.Open {
		if f := s.Failovers[0]; f.Opened != nil {
			line += fmt.Sprintf("; writes resumed %s after the last heartbeat from %s", statustext.Milliseconds(f.Opened), f.From)
		}
	}
	return line
}
