//go:build linux

package operatecmd

import (
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres/apps"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

// appsFlags are the flags of every command on databases and roles.
type appsFlags struct {
	agent  localnode.Agent
	asJSON bool
}

func (f *appsFlags) register(cmd *cobra.Command) {
	f.agent.Register(cmd)
	cmd.Flags().BoolVar(&f.asJSON, "json", false, "print JSON")
}

func (f *appsFlags) list(ctx context.Context, env command.Env, sizes bool) (apps.Catalog, error) {
	client, err := f.agent.Client(env)
	if err != nil {
		return apps.Catalog{}, err
	}
	c, err := client.ListApps(ctx, sizes)
	return c, localnode.WithExitCode(err)
}

// change prints the headline, and then how to connect.
func (f *appsFlags) change(ctx context.Context, env command.Env, q api.AppsRequest, headline func(admin.Access) string) error {
	client, err := f.agent.Client(env)
	if err != nil {
		return err
	}
	a, err := client.ChangeApps(ctx, q)
	if err != nil {
		return localnode.WithExitCode(err)
	}
	for _, text := range a.Warnings {
		fmt.Fprintf(env.Stderr, "Warning: %s.\n", text)
	}
	text := headline(a) + "\n" + connectionText(a)
	if a.Password != "" {
		text += "\nThe password of " + a.Login + " is shown only this once:\n\n  " + a.Password + "\n"
	}
	return command.PrintJSONOrText(env.Stdout, f.asJSON, a, text)
}

// connectionText prefers the proxy to the members.
func connectionText(a admin.Access) (text string) {
	switch {
	case a.ProxyDSN != "":
		text = "\nThrough the proxy on " + a.ProxyHost + ":\n\n  " + a.ProxyDSN + "\n"
	case a.DSN != "":
		text = "\n  " + a.DSN + "\n"
	default:
		return ""
	}
	if a.NodeDSN != "" {
		return text + "\nFor node-postgres:\n\n  " + a.NodeDSN + "\n"
	}
	return text + "\nThis string is not for node-postgres. See `holdfast dsn --for node`.\n"
}

// confirm keeps the prompt out of JSON.
func (f *appsFlags) confirm(env command.Env, yes bool, consequence string) error {
	if f.asJSON {
		env.Stdout = env.Stderr
	}
	return command.Confirm(env, yes, consequence)
}

// keptPassword follows a creation that found the role.
func keptPassword(a admin.Access) string {
	if a.PasswordSet {
		return ""
	}
	return " The role " + a.Role + " keeps its password. `holdfast role rotate` gives it a new one."
}

func newDatabaseCmd(env command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "database",
		Short:   "Create, list, restore or drop applications' databases",
		Example: "  holdfast database create shop\n  holdfast database list",
	}
	cmd.AddCommand(newDatabaseCreateCmd(env), newDatabaseListCmd(env), newDatabaseRestoreCmd(env), newDatabaseDropCmd(env))
	return cmd
}

func newDatabaseCreateCmd(env command.Env) *cobra.Command {
	var f appsFlags
	var d apps.NewDatabase
	cmd := &cobra.Command{
		Use:   "create NAME",
		Short: "Create a database and its owner",
		Long: "Create a database and a role of the same name that owns it, and print the connection string and the password. " +
			"Other applications cannot connect to it. The owner may create more databases, as for tests.\n\n" +
			"It runs on the primary from any member. A database or role that exists stays as it is, " +
			"but the database gets back the cluster's extensions that it lacks, as after a reset of its schema.",
		Example: "  holdfast database create shop\n  holdfast database create shop_se --owner shop --locale sv-SE",
		Args:    command.WantArgs(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			d.Name = args[0]
			if err := d.Check(); err != nil {
				return err
			}
			return f.change(cmd.Context(), env, api.AppsRequest{Op: api.AppsCreateDatabase, Database: d}, func(a admin.Access) string {
				if len(a.Extensions) > 0 {
					return "The database " + a.Database + " exists already. Created the extensions that it lacked: " + strings.Join(a.Extensions, ", ") + "."
				}
				if !a.Changed {
					return "The database " + a.Database + " exists already." + keptPassword(a)
				}
				return "Created the database " + a.Database + ", which " + a.Role + " owns." + keptPassword(a)
			})
		},
	}
	f.register(cmd)
	cmd.Flags().StringVar(&d.Owner, "owner", "", "the `role` that owns it, created if it is missing (default: NAME)")
	cmd.Flags().StringVar(&d.Locale, "locale", "", "how text sorts, such as de-DE, or C for code points (default: "+apps.DefaultLocale+")")
	return cmd
}

func newDatabaseListCmd(env command.Env) *cobra.Command {
	var f appsFlags
	cmd := &cobra.Command{
		Use:     "list",
		Short:   "List the databases with their owners and sizes",
		Example: "  holdfast database list",
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := f.list(cmd.Context(), env, true)
			if err != nil {
				return err
			}
			return command.PrintResult(env, f.asJSON, c.Databases, func(w io.Writer, databases []apps.Database) {
				rows := [][]string{{"NAME", "OWNER", "LOCALE", "ACCESS", "SIZE"}}
				for _, d := range databases {
					access := "every role"
					if d.Private {
						access = "private"
					}
					rows = append(rows, []string{d.Name, d.Owner, d.Locale, access, units.Bytes(d.Bytes)})
				}
				fmt.Fprint(w, command.Columns(rows))
			})
		},
	}
	f.register(cmd)
	return cmd
}

func newDatabaseDropCmd(env command.Env) *cobra.Command {
	var f appsFlags
	var yes bool
	cmd := &cobra.Command{
		Use:     "drop NAME",
		Short:   "Delete a database and all its data",
		Long:    "End the database's sessions and delete it on every member, after a confirmation. Its owner stays.",
		Example: "  holdfast database drop shop",
		Args:    command.WantArgs(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := f.list(cmd.Context(), env, true)
			if err != nil {
				return err
			}
			d, exists := c.Database(args[0])
			if exists {
				if err := f.confirm(env, yes, fmt.Sprintf("This deletes the database %s of %s, with all its data (%s), and ends its sessions.", d.Name, d.Owner, units.Bytes(d.Bytes))); err != nil {
					return err
				}
			}
			return f.change(cmd.Context(), env, api.AppsRequest{Op: api.AppsDropDatabase, Name: args[0], OID: d.OID}, func(a admin.Access) string {
				if !a.Changed {
					return "There is no application database " + a.Database + "."
				}
				return "Dropped the database " + a.Database + ". Its owner " + a.Role + " stays; see `holdfast role drop`."
			})
		},
	}
	f.register(cmd)
	cmd.Flags().BoolVar(&yes, "yes", false, "do not ask for confirmation")
	return cmd
}
