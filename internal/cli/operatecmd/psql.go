//go:build linux

package operatecmd

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
)

func newPsqlCmd(env command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "psql [PSQL ARGUMENTS]",
		Short: "Open psql on the primary, as the superuser",
		Long: "Run the primary's psql as the superuser holdfast, in the database postgres. Other arguments go to psql,\n" +
			"and its exit code is the command's.\n\n" +
			"With --cluster, the files of -f and -o are on this machine. A file that \\copy writes without a directory\n" +
			"is moved here when psql ends. Other files are on the member, so use standard input for \\copy from, and\n" +
			"standard output for a large export. --member NODE opens a standby.",
		Example:            "  holdfast psql --cluster orders app\n  holdfast psql --cluster orders -d app -c 'SELECT count(*) FROM users'",
		Args:               cobra.ArbitraryArgs,
		DisableFlagParsing: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			if slices.Equal(args, []string{"--help"}) {
				return cmd.Help()
			}
			var file string
			if i := slices.IndexFunc(args, func(arg string) bool { return strings.HasPrefix(arg, "--config=") }); i >= 0 {
				file, args = strings.TrimPrefix(args[i], "--config="), slices.Delete(args, i, i+1)
			} else if i := slices.Index(args, "--config"); i >= 0 && i+1 < len(args) {
				file = args[i+1]
				args = slices.Delete(args, i, i+2)
			}
			return runPsql(cmd.Context(), env, file, args)
		},
	}
	cmd.Flags().String("config", "", localnode.ConfigFileUsage)
	return cmd
}

// runPsql replaces this process, so that psql gets the terminal and the signals.
func runPsql(ctx context.Context, env command.Env, file string, args []string) error {
	c, err := localnode.LoadMember(env, file)
	if err != nil {
		return fmt.Errorf("%w; see `holdfast psql --help`", err)
	}
	socket, port, err := localnode.PostgresSocket(c)
	if err != nil {
		return err
	}
	if env.Getenv(command.ForwardedEnv) != c.Node {
		s, err := (&localnode.Agent{Config: c.File()}).Status(ctx, env)
		if err != nil {
			return err
		}
		if s.Primary != c.Node {
			return command.WithCode(command.ExitRefused, fmt.Errorf("%s is not the primary: run this on the host that `holdfast status` names, or with --cluster DIR. "+
				"To open a standby, add --member NODE to that", c.Node))
		}
	}
	bin, err := localnode.BinDir(ctx, c)
	if err != nil {
		return command.InfraError(err)
	}
	environ := slices.DeleteFunc(os.Environ(), func(pair string) bool {
		name, _, _ := strings.Cut(pair, "=")
		return slices.Contains([]string{"PGHOST", "PGHOSTADDR", "PGPORT", "PGUSER", "PGDATABASE", "PGSERVICE"}, name)
	})
	environ = append(environ, "PGHOST="+socket, "PGPORT="+port, "PGUSER="+localnode.Superuser, "PGDATABASE=postgres")
	program := filepath.Join(bin, "psql")
	err = syscall.Exec(program, append([]string{program}, args...), environ)
	return command.InfraError(fmt.Errorf("run %s: %w", program, err))
}
