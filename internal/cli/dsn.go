//go:build linux

package cli

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/membership"
	"github.com/holdfast-db/holdfast/internal/postgres/dsn"
)

func newDSNCmd(env Env) *cobra.Command {
	var f finder
	var form string
	var o dsn.Options
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "dsn",
		Short: "Print connection strings for the cluster",
		Long: "Print multi-host connection strings, with which a driver finds the primary after a failover.\n" +
			"The members come from the local agent, with the current primary first, or from --config\n" +
			"if no agent is running. The strings contain no password:\n" +
			"libpq-based drivers read ~/.pgpass or $PGPASSWORD.\n\n" +
			"See docs/cluster/clients.md for timeouts and for retrying a commit safely.",
		Example: "  holdfast dsn\n  holdfast dsn --for django --fast-failover\n  psql \"$(holdfast dsn --for libpq --user app --database shop)\"\n  holdfast dsn --config node.yaml --for jdbc --replica",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if form != "" && !slices.Contains(dsn.Forms(), dsn.Form(form)) {
				return fmt.Errorf("--for %s: use libpq, pgx, jdbc, psycopg or django", form)
			}
			if modes := []string{"disable", "allow", "prefer", "require", "verify-ca", "verify-full"}; !slices.Contains(modes, o.SSLMode) {
				return fmt.Errorf("--sslmode %s: use one of %s", o.SSLMode, strings.Join(modes, ", "))
			}
			if o.Database == "" {
				o.Database = o.User
			}
			var err error
			if o.Hosts, err = dsnHosts(cmd, env, &f); err != nil {
				return err
			}
			return printDSN(env, form, o, asJSON)
		},
	}
	f.flags(cmd)
	fl := cmd.Flags()
	fl.StringVar(&form, "for", "", "print only the string for this driver: libpq, pgx, jdbc, psycopg or django")
	fl.StringVar(&o.User, "user", "app", "role to log in as")
	fl.StringVar(&o.Database, "database", "", "database (default: the user name)")
	fl.StringVar(&o.SSLMode, "sslmode", "require", "libpq sslmode; verify-full needs your own server certificates")
	fl.BoolVar(&o.Replica, "replica", false, "prefer a standby, for read-only queries")
	fl.BoolVar(&o.FastFailover, "fast-failover", false, "detect a dead host quickly; for short transactions, not for COPY, pg_restore or long JDBC statements")
	fl.BoolVar(&asJSON, "json", false, "print JSON")
	_ = cmd.RegisterFlagCompletionFunc("for", cobra.FixedCompletions([]string{"libpq", "pgx", "jdbc", "psycopg", "django"}, cobra.ShellCompDirectiveNoFileComp))
	return cmd
}

// dsnHosts asks the agent who is there and who leads; without one, the
// configuration says who there is.
func dsnHosts(cmd *cobra.Command, env Env, f *finder) ([]dsn.Host, error) {
	var s api.Status
	err := f.call(cmd.Context(), env, http.MethodGet, "/status", nil, &s)
	var hosts []dsn.Host
	if err == nil {
		for _, m := range s.Members {
			if m.Postgres != "" {
				hosts = append(hosts, dsn.Host{Name: m.Node, Address: m.Postgres, Reader: m.Role == api.RoleReader, Primary: s.Known && m.Node == s.Primary})
			}
		}
		return hosts, nil
	}
	if f.config == "" && env.Getenv("HOLDFAST_CONFIG") == "" {
		return nil, err
	}
	c, err := loadNode(env, f.config)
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
	dsn.Django:  "Django, in settings.py",
}

const dsnAdvice = `Notes (details and tested code in docs/cluster/clients.md):
- Drivers try the hosts in order. A dead host adds 1 to 2 s to each new connection. Avoid this with
  a connection pool, or with a load balancer that checks /primary.
- A commit has an unknown outcome after a broken connection or the warning "canceling wait for
  synchronous replication". Retry it with an idempotency key, in a transaction that writes.
`

const dsnDefaultAdvice = `- These strings are safe for COPY, pg_restore and long queries, but a statement sent to a host that
  lost power can hang for 15 minutes or more. Give applications the strings from --fast-failover.
`

const dsnFastAdvice = `- These strings end a large COPY that waits for 1 s, and a JDBC statement that runs for 30 s.
  Leave out --fast-failover for bulk loads, pg_restore and migrations.
`

func printDSN(env Env, form string, o dsn.Options, asJSON bool) error {
	forms := dsn.Forms()
	if form != "" {
		forms = []dsn.Form{dsn.Form(form)}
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
		enc := json.NewEncoder(env.Stdout)
		enc.SetIndent("", "  ")
		enc.SetEscapeHTML(false)
		return enc.Encode(all)
	case form != "":
		_, err := fmt.Fprintln(env.Stdout, all[forms[0]])
		return err
	}
	var b strings.Builder
	for _, f := range forms {
		fmt.Fprintf(&b, "%s:\n\n  %s\n\n", dsnTitle[f], strings.ReplaceAll(all[f], "\n", "\n  "))
	}
	if o.FastFailover {
		b.WriteString(dsnAdvice + dsnFastAdvice)
	} else {
		b.WriteString(dsnAdvice + dsnDefaultAdvice)
	}
	_, err := fmt.Fprint(env.Stdout, b.String())
	return err
}
