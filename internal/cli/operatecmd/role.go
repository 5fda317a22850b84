//go:build linux

package operatecmd

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres/apps"
)

func newRoleCmd(env command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "role",
		Short:   "Create, list or drop roles, and rotate passwords",
		Example: "  holdfast role create reports --database shop --read-only\n  holdfast role rotate shop",
	}
	cmd.AddCommand(newRoleCreateCmd(env), newRoleListCmd(env), newRoleRotateCmd(env), newRoleDropCmd(env))
	return cmd
}

func newRoleCreateCmd(env command.Env) *cobra.Command {
	var f appsFlags
	var r apps.NewRole
	cmd := &cobra.Command{
		Use:   "create NAME",
		Short: "Create a role with a password",
		Long: "Create a role, and print its connection string and password. With --database, it acts as that database's owner, " +
			"or with --read-only it reads its tables, including later ones. Otherwise it may create databases of its own.\n\n" +
			"It runs on the primary from any member. A role that exists stays as it is.",
		Example: "  holdfast role create reports --database shop --read-only\n  holdfast role create worker --database shop\n  holdfast role create blog",
		Args:    command.WantArgs(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			r.Name = args[0]
			if err := apps.CheckName(r.Name); err != nil {
				return err
			}
			if r.ReadOnly && r.Database == "" {
				return errors.New("--read-only needs --database, with a name from `holdfast database list`")
			}
			return f.change(cmd.Context(), env, api.AppsRequest{Op: api.AppsCreateRole, Role: r}, func(a admin.Access) string {
				if !a.Changed {
					return "The role " + a.Role + " exists already, and keeps its password. `holdfast role rotate` gives it a new one."
				}
				if !a.PasswordSet {
					return "The role " + a.Role + " can now read " + a.Database + ", and keeps its password."
				}
				return "Created the role " + a.Role + "."
			})
		},
	}
	f.register(cmd)
	cmd.Flags().StringVar(&r.Database, "database", "", "the database that it uses")
	cmd.Flags().BoolVar(&r.ReadOnly, "read-only", false, "it may only read that database")
	return cmd
}

func newRoleListCmd(env command.Env) *cobra.Command {
	var f appsFlags
	cmd := &cobra.Command{
		Use:     "list",
		Short:   "List the roles with their logins and databases",
		Example: "  holdfast role list",
		RunE: func(cmd *cobra.Command, _ []string) error {
			c, err := f.list(cmd.Context(), env, false)
			if err != nil {
				return err
			}
			return command.PrintResult(env, f.asJSON, c.Roles, func(w io.Writer, roles []apps.Role) {
				rows := [][]string{{"NAME", "LOGIN", "OLD LOGIN", "KIND", "DATABASES"}}
				for _, r := range roles {
					kind := r.Kind
					if r.ActsAs != "" {
						kind = cmp.Or(kind, "acts as "+r.ActsAs)
					}
					rows = append(rows, []string{r.Name, r.Login, r.OldLogin, kind, strings.Join(r.Databases, ", ")})
				}
				fmt.Fprint(w, command.Columns(rows))
			})
		},
	}
	f.register(cmd)
	return cmd
}

func newRoleRotateCmd(env command.Env) *cobra.Command {
	var f appsFlags
	var finish, cancel bool
	cmd := &cobra.Command{
		Use:   "rotate NAME",
		Short: "Change a role's password without a failed login",
		Long: "Print a new user name and password for the role. Rotations alternate between the logins NAME and NAME_2, " +
			"which both act as the role. The old login keeps working.\n\n" +
			"Once all clients use the new login, run the command with --finish. Until then, it refuses another rotation.",
		Example: "  holdfast role rotate shop\n  holdfast role rotate shop --finish",
		Args:    command.WantArgs(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if finish || cancel {
				return f.change(cmd.Context(), env, api.AppsRequest{Op: api.AppsEndLogin, Name: args[0], Cancel: cancel}, func(a admin.Access) string {
					if !a.Changed {
						return "The role " + a.Role + " has no unfinished rotation."
					}
					return "Ended the login " + a.OldLogin + " and its sessions. Clients log in as " + a.Login + "."
				})
			}
			return f.change(cmd.Context(), env, api.AppsRequest{Op: api.AppsRotate, Name: args[0]}, func(a admin.Access) string {
				return "The role " + a.Role + " has the new login " + a.Login + ". Give clients its name and its password.\n" +
					"The login " + a.OldLogin + " works until you run this command again with --finish."
			})
		},
	}
	f.register(cmd)
	cmd.Flags().BoolVar(&finish, "finish", false, "end the old login and its sessions")
	cmd.Flags().BoolVar(&cancel, "cancel", false, "end the new login and its sessions, and keep the old one")
	cmd.MarkFlagsMutuallyExclusive("finish", "cancel")
	return cmd
}

func newRoleDropCmd(env command.Env) *cobra.Command {
	var f appsFlags
	var yes bool
	cmd := &cobra.Command{
		Use:     "drop NAME",
		Short:   "Delete a role and end its sessions",
		Long:    "End the role's sessions, and delete it with its logins and privileges. It refuses a role that owns a database or any object.",
		Example: "  holdfast role drop reports",
		Args:    command.WantArgs(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			c, err := f.list(cmd.Context(), env, false)
			if err != nil {
				return err
			}
			_, exists, err := c.Role(args[0])
			if err != nil {
				return command.WithCode(command.ExitRefused, err)
			}
			if exists {
				if err := f.confirm(env, yes, "This deletes the role "+args[0]+" with its password and privileges, and ends its sessions."); err != nil {
					return err
				}
			}
			return f.change(cmd.Context(), env, api.AppsRequest{Op: api.AppsDropRole, Name: args[0]}, func(a admin.Access) string {
				if !a.Changed {
					return "There is no role " + a.Role + "."
				}
				return "Dropped the role " + a.Role + "."
			})
		},
	}
	f.register(cmd)
	cmd.Flags().BoolVar(&yes, "yes", false, "do not ask for confirmation")
	return cmd
}
