//go:build linux

package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/pgversion"
)

// finder is how a command finds the agent on this host.
type finder struct{ config string }

func (f *finder) flags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.config, "config", "", "path to node.yaml (default: $HOLDFAST_CONFIG, then the agent running on this host)")
}

// where is the admin socket to ask.
func (f *finder) where(env Env) (string, error) {
	if file := cmp.Or(f.config, env.Getenv("HOLDFAST_CONFIG")); file != "" {
		c, err := loadNode(env, file)
		if err == nil {
			return api.AdminSocket(c.Run), nil
		}
		if run := config.RunDirOf(file); run != "" && agentRuns(context.Background(), &config.Node{Run: run}) { // it reports the error itself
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
		return "", infraError(nobodyRuns(configured))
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
		"If it uses a custom runtime directory, pass --config FILE or set HOLDFAST_CONFIG", name, file)
}

// askWithin is a variable so that tests can shorten it.
var askWithin = admin.DefaultReadTimeout

// call sends a request to the agent on this host.
func (f *finder) call(ctx context.Context, env Env, method, path string, in, out any) error {
	socket, err := f.where(env)
	if err != nil {
		return err
	}
	return adminError(admin.Client{Socket: socket, ReadTimeout: askWithin}.Call(ctx, method, path, in, out))
}

// sendCommand sends an admin command to the agent on this host.
func sendCommand(ctx context.Context, env Env, f *finder, c cluster.Command) (api.Reply, error) {
	socket, err := f.where(env)
	if err != nil {
		return api.Reply{}, err
	}
	r, err := admin.Client{Socket: socket, Warnings: env.Stderr}.Command(ctx, c)
	return r, adminError(err)
}

// adminError attaches the exit code to an error of the admin client.
func adminError(err error) error {
	if _, ok := errors.AsType[*admin.InvalidError](err); ok {
		return withCode(exitUsage, err)
	}
	if _, ok := errors.AsType[*admin.RefusedError](err); ok {
		return withCode(exitRefused, err)
	}
	return infraError(err)
}

// completeNodes completes the names of the members that run Postgres. It asks the local agent, and
// falls back to the configuration file.
func completeNodes(env Env, f *finder) cobra.CompletionFunc {
	return func(cmd *cobra.Command, args []string, _ string) ([]string, cobra.ShellCompDirective) {
		if len(args) > 0 {
			return nil, cobra.ShellCompDirectiveNoFileComp
		}
		var names []string
		var s api.Status
		if err := f.call(cmd.Context(), env, http.MethodGet, "/status", nil, &s); err == nil {
			for _, m := range s.Members {
				if m.Postgres != "" {
					names = append(names, m.Node+"\t"+m.RoleLabel()+", "+m.State.Label())
				}
			}
		} else if c, err := loadNode(env, f.config); err == nil {
			for _, m := range c.Members {
				if !m.Witness {
					names = append(names, m.Name)
				}
			}
		}
		return names, cobra.ShellCompDirectiveNoFileComp
	}
}

// agentRuns says whether an agent with this configuration's runtime directory answers.
func agentRuns(ctx context.Context, c *config.Node) bool {
	d := net.Dialer{Timeout: time.Second}
	conn, err := d.DialContext(ctx, "unix", api.AdminSocket(c.Run))
	if err == nil {
		_ = conn.Close()
	}
	return err == nil
}

// tellPrimary sends a request through c's agent.
func tellPrimary(ctx context.Context, c *config.Node, op api.BackupOp) error {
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

func archiveName(c *config.Node) string { return pgversion.ArchiveName(c) }

func binDirOf(ctx context.Context, c *config.Node) (string, error) { return pgversion.BinDir(ctx, c) }
