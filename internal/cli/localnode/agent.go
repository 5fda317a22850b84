//go:build linux

package localnode

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/measure/history"
	"github.com/holdfast-db/holdfast/internal/measure/indexes"
	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/pgversion"
)

// Agent finds the agent on this host. Config is the value of --config.
type Agent struct{ Config string }

// Register adds --config to cmd.
func (f *Agent) Register(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.Config, "config", "", "path to node.yaml (default: $HOLDFAST_CONFIG, then the agent running on this host)")
}

// Socket returns the path of the agent's admin socket.
func (f *Agent) Socket(env command.Env) (string, error) {
	if file := cmp.Or(f.Config, env.Getenv("HOLDFAST_CONFIG")); file != "" {
		c, err := LoadConfig(env, file)
		if err == nil {
			return api.AdminSocket(c.Run), nil
		}
		if run := config.RunDirOf(file); run != "" && admin.AgentRuns(context.Background(), run) { // it reports the error itself
			return api.AdminSocket(run), nil
		}
		return "", err
	}
	found, err := filepath.Glob("/run/holdfast/*/admin.sock")
	switch {
	case err != nil:
		return "", err
	case len(found) == 1:
		return found[0], nil
	case len(found) == 0:
		configured, _ := filepath.Glob("/etc/holdfast/*/node.yaml")
		return "", command.InfraError(nobodyRuns(configured))
	}
	return "", fmt.Errorf("several agents run on this host (%s): choose one with --config FILE", strings.Join(found, ", "))
}

// nobodyRuns says how to start the agent, whose configuration may be among these.
func nobodyRuns(configured []string) error {
	name, file := "NAME", "FILE"
	if len(configured) == 1 {
		name, file = filepath.Base(filepath.Dir(configured[0])), configured[0]
	}
	return fmt.Errorf("no agent runs on this host: start it with `systemctl start holdfast-node@%s`, or `holdfast node --config %s`. "+
		"If it uses a custom runtime directory, pass --config FILE or set HOLDFAST_CONFIG. On a workstation, add --cluster DIR", name, file)
}

// ReadTimeout bounds a GET request. It is a variable so that tests can shorten it.
var ReadTimeout = admin.DefaultReadTimeout

// Client returns a client of the agent on this host. It prints warnings to standard error.
func (f *Agent) Client(env command.Env) (admin.Client, error) {
	socket, err := f.Socket(env)
	return admin.Client{Socket: socket, ReadTimeout: ReadTimeout, Warnings: env.Stderr}, err
}

// Call sends a request to the agent on this host.
func (f *Agent) Call(ctx context.Context, env command.Env, method, path string, in, out any) error {
	client, err := f.Client(env)
	if err != nil {
		return err
	}
	return WithExitCode(client.Call(ctx, method, path, in, out))
}

// Status returns the cluster's status. It finds the agent anew at each call.
func (f *Agent) Status(ctx context.Context, env command.Env) (s api.Status, err error) {
	err = f.Call(ctx, env, http.MethodGet, "/status", nil, &s)
	return s, err
}

// Command sends an admin command to the agent on this host.
func (f *Agent) Command(ctx context.Context, env command.Env, c cluster.Command) (api.Reply, error) {
	client, err := f.Client(env)
	if err != nil {
		return api.Reply{}, err
	}
	r, err := client.Command(ctx, c)
	return r, WithExitCode(err)
}

// WithExitCode attaches the exit code to an error of the admin client.
func WithExitCode(err error) error {
	if _, ok := errors.AsType[*admin.InvalidError](err); ok {
		return command.WithCode(command.ExitUsage, err)
	}
	if _, ok := errors.AsType[*admin.RefusedError](err); ok {
		return command.WithCode(command.ExitRefused, err)
	}
	return command.InfraError(err)
}

// CompleteNodes completes the names of the members that run Postgres. It asks the local agent, and
// falls back to the configuration file.
func CompleteNodes(env command.Env, f *Agent) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
		if len(args) > 0 {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		var names []string
		s, err := f.Status(cmd.Context(), env)
		if err == nil {
			for _, m := range s.Members {
				if m.Postgres != "" {
					names = append(names, m.Node+"\t"+m.RoleLabel()+", "+m.State.Label())
				}
			}
		} else if c, err := LoadConfig(env, f.Config); err == nil {
			for _, m := range c.Members {
				if !m.Witness {
					names = append(names, m.Name)
				}
			}
		}
		return names, cobra.ShellCompDirectiveNoFileComp
	}
}

// TellPrimary sends a request through c's agent.
func TellPrimary(ctx context.Context, c *config.Node, op api.BackupOp) error {
	within := 3 * time.Second
	if op == backup.OpFlush {
		within += backup.FirstUploadWait
	}
	ctx, cancel := context.WithTimeout(ctx, within)
	defer cancel()
	out, err := admin.Client{Socket: api.AdminSocket(c.Run)}.Backup(ctx, backup.Request{Op: op})
	if err == nil && out.Error != "" {
		return errors.New(out.Error)
	}
	return err
}

// ArchiveName returns the name of the cluster's current archive. It and BinDir have fallbacks in notlinux.go.
func ArchiveName(c *config.Node) string { return pgversion.ArchiveName(c) }

func BinDir(ctx context.Context, c *config.Node) (string, error) { return pgversion.BinDir(ctx, c) }

// History asks the agent for the merged history of the cluster's members.
func (f *Agent) History(env command.Env) history.Asker {
	return func(ctx context.Context, q history.Request) (p history.Period, err error) {
		err = f.Call(ctx, env, http.MethodPost, history.Path, q, &p)
		return p, err
	}
}

// Indexes asks the agent for the findings about the cluster's indexes.
func (f *Agent) Indexes(env command.Env) indexes.Asker {
	return func(ctx context.Context) (r indexes.Report, err error) {
		err = f.Call(ctx, env, http.MethodPost, indexes.Path, struct{}{}, &r)
		if err == nil && r.Error != "" {
			err = command.InfraError(errors.New(r.Error))
		}
		return r, err
	}
}
