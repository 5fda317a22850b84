//go:build linux

package setupcmd

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/cli/statustext"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/proxy/protocol"
)

func newProxyIssueCmd(env command.Env) *cobra.Command {
	var f localnode.Agent
	var out string
	var roles []string
	cmd := &cobra.Command{
		Use:   "issue NAME",
		Short: "Write a proxy.yaml with a new credential",
		Long: "Run this on a member, and copy the file to the application's hosts. Any number of proxies can share it.\n" +
			"The credential only watches the cluster: it cannot administer, join or replicate. A proxy that pools\n" +
			"also gets the SCRAM verifiers of ordinary roles; --role limits them.",
		Example: "  holdfast proxy issue web\n  holdfast proxy issue web --role app --out - | ssh web1 'umask 077; cat > proxy.yaml'",
		Args:    command.WantArgs(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := config.CheckProxyName(args[0]); err != nil {
				return err
			}
			agent, err := f.Client(env)
			if err != nil {
				return err
			}
			return issueProxy(cmd.Context(), env, agent, args[0], roles, out)
		},
	}
	f.Register(cmd)
	cmd.Flags().StringVar(&out, "out", "proxy.yaml", "file to create, or - for standard output")
	cmd.Flags().StringArrayVar(&roles, "role", nil, "a role that may log in through the pooled port; repeatable (default: all ordinary roles)")
	return cmd
}

// issueProxy creates the file first, so that a bad path leaves no credential behind.
func issueProxy(ctx context.Context, env command.Env, agent admin.Client, name string, roles []string, out string) (err error) {
	w := env.Stdout
	if out != "-" {
		file, openErr := os.OpenFile(out, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if errors.Is(openErr, fs.ErrExist) {
			return command.WithCode(command.ExitRefused, fmt.Errorf("%s exists: choose another file with --out", out))
		} else if openErr != nil {
			return fmt.Errorf("--out: %w", openErr)
		}
		defer func() {
			if err = cmp.Or(err, command.InfraError(errors.Join(file.Sync(), file.Close()))); err != nil {
				_ = os.Remove(out)
				return
			}
			fmt.Fprintf(env.Stdout, "Wrote %s. Keep it secret. On the application's host, run:\n\n  holdfast proxy --config %[1]s\n", out)
		}()
		w = file
	}
	c, err := agent.IssueProxy(ctx, name, roles)
	if err != nil {
		return localnode.WithExitCode(err)
	}
	if _, err := w.Write(c.Encode(name)); err != nil {
		return command.InfraError(fmt.Errorf("%w; run `holdfast proxy revoke %s` and try again", err, name))
	}
	return nil
}

func newProxyRevokeCmd(env command.Env) *cobra.Command {
	var f localnode.Agent
	cmd := &cobra.Command{
		Use:   "revoke NAME",
		Short: "Revoke a proxy credential",
		Long: "Revoke the credential NAME. Proxies that use it close their connections and exit with code 4.\n" +
			"If the file was stolen, also change the passwords of the roles that it could pool.",
		Example: "  holdfast proxy revoke web",
		Args:    command.WantArgs(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			agent, err := f.Client(env)
			if err != nil {
				return err
			}
			before, err := agent.Proxies(cmd.Context(), api.ProxyRequest{})
			if err != nil {
				return localnode.WithExitCode(err)
			}
			if !slices.ContainsFunc(before.Credentials, func(c api.ProxyCredential) bool { return c.Name == args[0] }) {
				return fmt.Errorf("cluster %s has no credential %q: see `holdfast proxy list`", before.Cluster, args[0])
			}
			if _, err := agent.Proxies(cmd.Context(), api.ProxyRequest{Revoke: args[0]}); err != nil {
				return localnode.WithExitCode(err)
			}
			_, err = fmt.Fprintf(env.Stdout, "Revoked %s.\n", args[0])
			return err
		},
	}
	f.Register(cmd)
	return cmd
}

func newProxyListCmd(env command.Env) *cobra.Command {
	var f localnode.Agent
	var asJSON bool
	cmd := &cobra.Command{
		Use: "list", Short: "List proxy credentials and running proxies", Long: "List the issued credentials, and the proxies that the agents hear from.",
		Example: "  holdfast proxy list\n  holdfast proxy list --json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			agent, err := f.Client(env)
			if err != nil {
				return err
			}
			r, err := agent.Proxies(cmd.Context(), api.ProxyRequest{})
			if err != nil {
				return localnode.WithExitCode(err)
			}
			s, err := f.Status(cmd.Context(), env)
			if err != nil {
				return err
			}
			if asJSON {
				return command.PrintJSON(env.Stdout, struct {
					Credentials []api.ProxyCredential `json:"credentials"`
					Proxies     []protocol.Proxy      `json:"proxies"`
				}{append([]api.ProxyCredential{}, r.Credentials...), append([]protocol.Proxy{}, s.Proxies...)})
			}
			rows := [][]string{{"CREDENTIAL", "POOLED ROLES"}}
			for _, c := range r.Credentials {
				rows = append(rows, []string{c.Name, cmp.Or(strings.Join(c.Roles, ", "), "all ordinary roles")})
			}
			text := cmp.Or(command.OptionalTable(rows), "No credential is issued: see `holdfast proxy issue --help`.\n")
			_, err = fmt.Fprint(env.Stdout, strings.TrimPrefix(text, "\n"), cmp.Or(statustext.ProxyTable(s, time.Now()), "\nNo proxy is running.\n"))
			return err
		},
	}
	f.Register(cmd)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

func newProxyDisconnectCmd(env command.Env) *cobra.Command {
	var f localnode.Agent
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "disconnect ROLE",
		Short: "Disconnect a role's clients on all proxies",
		Long: "End the sessions of ROLE on the pooled port of every proxy, and its sessions over TCP on every member.\n" +
			"Open transactions roll back. The clients can log in again, so first change the password or set NOLOGIN.\n" +
			"The command fails if a proxy or a member does not confirm.",
		Example: "  holdfast proxy disconnect app\n  holdfast proxy disconnect app --json",
		Args:    command.WantArgs(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			agent, err := f.Client(env)
			if err != nil {
				return err
			}
			var r api.DisconnectReply
			if err := agent.Call(cmd.Context(), http.MethodPost, api.PathDisconnect, api.DisconnectRequest{Role: args[0]}, &r); err != nil {
				return localnode.WithExitCode(err)
			}
			if !r.KnownRole && r.Pooled == 0 && len(r.Unconfirmed) == 0 {
				return fmt.Errorf("there is no role %q: list the roles with \\du in psql", args[0])
			}
			if asJSON {
				err = json.NewEncoder(env.Stdout).Encode(r)
			} else {
				_, err = fmt.Fprintf(env.Stdout, "Role %s: ended %d on pooled ports and %d in Postgres.\n", r.Role, r.Pooled, r.Sessions)
			}
			if len(r.Unconfirmed) > 0 {
				return command.InfraError(fmt.Errorf("%s may still be connected:\n  %s", r.Role, strings.Join(r.Unconfirmed, "\n  ")))
			}
			return err
		},
	}
	f.Register(cmd)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}
