//go:build linux

package setupcmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/membership"
	"github.com/holdfast-db/holdfast/internal/postgres/dsn"
)

// anyProxy is the value of --proxy without an address.
const anyProxy = "auto"

func newDSNCmd(env command.Env) *cobra.Command {
	var f localnode.Agent
	var form string
	var o dsn.Options
	var proxy proxyChoice
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "dsn",
		Short: "Print connection strings for the cluster or its proxy",
		Long: "With --proxy, or a proxy.yaml as --config, print strings for `holdfast proxy`. They name one address\n" +
			"and need no timeouts. --proxy alone takes a running proxy from the agent, preferably one on this host.\n" +
			"On a host that has only a proxy, --config defaults to the proxy.yaml in /etc/holdfast.\n\n" +
			"Otherwise print multi-host strings, with which the driver looks for the primary itself. The members\n" +
			"come from the local agent, with the current primary first, or from --config if no agent is running.\n\n" +
			"The strings contain no password: libpq-based drivers read ~/.pgpass or $PGPASSWORD.\n" +
			"See docs/cluster/clients.md for retrying a commit safely.",
		Example: "  holdfast dsn --proxy\n  holdfast dsn --proxy 127.0.0.1:6432 --pool --for rails\n  psql \"$(holdfast dsn --proxy --for libpq --user app --database shop)\"\n" +
			"  holdfast dsn --for django --fast-failover\n  holdfast dsn --config node.yaml --for jdbc --replica",
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) == 1 && proxy.address == anyProxy { // an optional value needs an equals sign otherwise
				proxy.address, args = args[0], nil
			}
			return command.WantArgs(0, 0)(cmd, args)
		},
		RunE: func(cmd *cobra.Command, _ []string) error {
			if form != "" && !slices.Contains(dsn.Forms(), dsn.Form(form)) {
				return fmt.Errorf("--for %s: use one of %s", form, dsn.Names())
			}
			if modes := []string{"disable", "allow", "prefer", "require", "verify-ca", "verify-full"}; !slices.Contains(modes, o.SSLMode) {
				return fmt.Errorf("--sslmode %s: use one of %s", o.SSLMode, strings.Join(modes, ", "))
			}
			proxy.read = o.Replica
			f.Config = cmp.Or(f.Config, installedProxyFile(env))
			wantsProxy := proxy.address != "" || proxy.pool || proxy.direct
			if proxy.address == "" && (wantsProxy || dsn.Form(form) == dsn.Node) {
				proxy.address = anyProxy
			}
			var err error
			if o.Proxy, err = proxy.find(cmd.Context(), env, &f); err == nil && o.Proxy == nil {
				o.Hosts, err = dsnHosts(cmd, env, &f)
			}
			if errors.Is(err, errNoProxy) && !wantsProxy { // node-postgres needs none for a cluster of one
				if hosts, _ := dsnHosts(cmd, env, &f); len(hosts) == 1 {
					o.Hosts, err = hosts, nil
				}
			}
			if err != nil {
				return err
			}
			role, login := findLogin(cmd.Context(), env, &f, o.User)
			if login != o.User {
				fmt.Fprintf(env.Stderr, "Note: a rotation has ended the login %s, so the strings name %s.\n", o.User, login)
			}
			o.User, o.Database = login, cmp.Or(o.Database, role)
			return printDSN(env, form, o, asJSON)
		},
	}
	f.Register(cmd)
	fl := cmd.Flags()
	fl.StringVar(&form, "for", "", "print only the string for this driver: "+dsn.Names())
	fl.StringVar(&proxy.address, "proxy", "", "connect through the proxy at this host:port, or through a running one")
	fl.Lookup("proxy").NoOptDefVal = anyProxy
	fl.BoolVar(&proxy.pool, "pool", false, "the proxy's port is pooled; needed only if no agent can tell")
	fl.BoolVar(&proxy.direct, "direct", false, "use the proxy's unpooled port")
	fl.StringVar(&o.User, "user", "app", "role to log in as; after a rotation, a member prints its new login")
	fl.StringVar(&o.Database, "database", "", "database (default: the role's name)")
	fl.StringVar(&o.SSLMode, "sslmode", "require", "libpq sslmode; verify-full needs your own server certificates")
	fl.BoolVar(&o.ChannelBinding, "channel-binding", true, "with sslmode require: refuse an intercepted connection, if the driver can; needs a SCRAM password")
	fl.BoolVar(&o.Replica, "replica", false, "prefer a standby, for read-only queries")
	fl.BoolVar(&o.FastFailover, "fast-failover", false, "without a proxy: detect a dead host quickly; for short transactions, not for COPY, pg_restore or long JDBC statements")
	fl.BoolVar(&asJSON, "json", false, "print JSON")
	cmd.MarkFlagsMutuallyExclusive("pool", "direct", "replica")
	_ = cmd.RegisterFlagCompletionFunc("for", cobra.FixedCompletions(strings.Split(dsn.Names(), ", "), cobra.ShellCompDirectiveNoFileComp))
	return cmd
}

// findLogin returns the role that a user name belongs to, and a login of it that works: the
// given one, unless a rotation has ended it. Without an answer from the primary, both are the name.
func findLogin(ctx context.Context, env command.Env, f *localnode.Agent, name string) (role, login string) {
	client, err := f.Client(env)
	if err != nil {
		return name, name
	}
	client.Warnings = io.Discard // the request for the status has printed them
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	c, _ := client.ListApps(ctx, false) // empty after an error
	for _, r := range c.Roles {
		if r.Second == "" || name != r.Name && name != r.Second {
			continue
		}
		if name == r.OldLogin {
			return r.Name, name
		}
		return r.Name, cmp.Or(r.Login, name)
	}
	return name, name
}

// dsnHosts asks the agent who is there and who leads; without one, the
// configuration says who there is.
func dsnHosts(cmd *cobra.Command, env command.Env, f *localnode.Agent) ([]dsn.Host, error) {
	s, err := f.Status(cmd.Context(), env)
	var hosts []dsn.Host
	if err == nil {
		for _, m := range s.Members {
			if m.Postgres != "" {
				hosts = append(hosts, dsn.Host{Name: m.Node, Address: m.Postgres, Reader: m.Role == api.RoleReader, Primary: s.Known && m.Node == s.Primary})
			}
		}
		return hosts, nil
	}
	if f.Config == "" && env.Getenv("HOLDFAST_CONFIG") == "" {
		return nil, err
	}
	c, err := localnode.LoadConfig(env, f.Config)
	if err != nil {
		return nil, err
	}
	roster, err := membership.Load(c)
	if err != nil {
		fmt.Fprintf(env.Stderr, "Warning: using the members in node.yaml, which may be outdated (%v).\n", err)
	}
	for _, m := range roster.Members() {
		if !m.Witness {
			hosts = append(hosts, dsn.Host{Name: m.Name, Address: m.Postgres, Reader: m.Reader})
		}
	}
	return hosts, nil
}

// dsnTitle heads each form where all are shown.
var dsnTitle = map[dsn.Form]string{
	dsn.Libpq:   "libpq (psql, C, Ruby, PHP)",
	dsn.PGX:     "pgx (Go)",
	dsn.JDBC:    "JDBC",
	dsn.Psycopg: "psycopg 3 and psycopg2 (Python)",
	dsn.Django:  "Django, in settings.py after `import os`",

	dsn.SQLAlchemy: "SQLAlchemy with psycopg2",
	dsn.Asyncpg:    "asyncpg",
	dsn.Rails:      "Rails, in config/database.yml",
	dsn.Node:       "node-postgres",
}

const dsnAdvice = `Notes (details and tested code in docs/cluster/clients.md):
- A commit has an unknown outcome after a broken connection or the warning "canceling wait for
  synchronous replication". Retry it with an idempotency key, in a transaction that writes.
`

const dsnBindingAdvice = `- Channel binding refuses an intercepted connection. For a role without a SCRAM password, or libpq before 13,
  add --channel-binding=false. asyncpg and node-postgres cannot require it, so give them --sslmode verify-full.
`

const dsnHostsAdvice = `- Drivers try the hosts in order, and a dead host adds 1 to 2 s to each new connection. For failover in
  under a second, and for node-postgres, run "holdfast proxy" and use "holdfast dsn --proxy".
`

const dsnPoolAdvice = `- This port pools transactions. LISTEN, SET, advisory locks and temporary tables stay on a server
  connection that other clients share. Use --direct for those, for migrations and for dumps.
`

const dsnIsolatedAdvice = `- This port is pooled. A session outlasts a switchover, unless it has a LISTEN, an advisory lock,
  a temporary table or a held cursor.
`

const dsnDefaultAdvice = `- These strings are safe for COPY, pg_restore and long queries, but a statement sent to a host that
  lost power can hang for 15 minutes or more. Give applications a proxy, or --fast-failover.
`

const dsnFastAdvice = `- These strings end a large COPY that waits for 1 s, and a JDBC statement that runs for 30 s.
  Leave out --fast-failover for bulk loads, pg_restore and migrations.
`

func printDSN(env command.Env, form string, o dsn.Options, asJSON bool) error {
	forms := dsn.Forms()
	if form != "" {
		forms = []dsn.Form{dsn.Form(form)}
	} else if _, err := dsn.String(dsn.Node, o); o.Proxy == nil && err != nil {
		forms = slices.DeleteFunc(forms, func(f dsn.Form) bool { return f == dsn.Node })
	}
	all := map[dsn.Form]string{}
	for _, f := range forms {
		s, err := dsn.String(f, o)
		if err != nil {
			return err
		}
		all[f] = s
	}
	switch {
	case asJSON:
		return command.PrintJSON(env.Stdout, all)
	case form != "":
		if hint := dsn.Hint(forms[0], o); hint != "" {
			fmt.Fprintf(env.Stderr, "Note: %s.\n", hint)
		}
		_, err := fmt.Fprintln(env.Stdout, all[forms[0]])
		return err
	}
	var b strings.Builder
	for _, f := range forms {
		title := dsnTitle[f]
		if hint := dsn.Hint(f, o); hint != "" {
			title += "; " + hint
		}
		fmt.Fprintf(&b, "%s:\n\n  %s\n\n", title, strings.ReplaceAll(all[f], "\n", "\n  "))
	}
	b.WriteString(dsnAdvice)
	if o.Binds() {
		b.WriteString(dsnBindingAdvice)
	}
	switch {
	case o.Proxy == nil && o.FastFailover:
		b.WriteString(dsnHostsAdvice + dsnFastAdvice)
	case o.Proxy == nil:
		b.WriteString(dsnHostsAdvice + dsnDefaultAdvice)
	case o.Proxy.Isolated:
		b.WriteString(dsnIsolatedAdvice)
	case o.Proxy.Pooled:
		b.WriteString(dsnPoolAdvice)
	}
	_, err := fmt.Fprint(env.Stdout, b.String())
	return err
}
