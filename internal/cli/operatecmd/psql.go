//go:build linux

package operatecmd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"regexp"
	"runtime"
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
		Short: "Open psql on the primary",
		Long: "Run the primary's psql as the superuser holdfast, in the database postgres. Other arguments go to psql,\n" +
			"and its exit code is the command's.\n\n" +
			"An interactive session in an application's database acts as its owner, until RESET ROLE or \\connect.\n" +
			"Scripts, and sessions with -X, stay the superuser. A warning names each new table that the owner cannot read.\n\n" +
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
	psql := exec.Command(filepath.Join(bin, "psql"), args...) //nolint:noctx // Ctrl-C must not end it
	psql.Env, psql.Stdin, psql.Stdout, psql.Stderr = environ, env.Stdin, env.Stdout, env.Stderr
	if command.IsTerminal(env.Stdin) && command.IsTerminal(env.Stdout) && !slices.ContainsFunc(args, scriptOption.MatchString) {
		startup, err := writeStartupFile(env)
		if err != nil {
			return command.InfraError(fmt.Errorf("write psql's startup file: %w", err))
		}
		defer func() { _ = os.Remove(startup) }()
		psql.Env = append(psql.Env, "PSQLRC="+startup)
	}
	tables := superuserTables{socket: filepath.Join(socket, ".s.PGSQL."+port)}
	before, listErr := tables.list(ctx)
	if ctx.Err() != nil {
		return ctx.Err()
	}
	err = runInForeground(psql)
	if listErr == nil { // otherwise psql has met the same server, and has said what is wrong
		tables.warnOfNew(ctx, env.Stderr, before)
	}
	return err
}

// scriptOption matches -c and -f, also behind other letters, and their long forms.
var scriptOption = regexp.MustCompile(`^(-[aAbeEHlnqsStwWxXz01]*[cf]|--com|--fil)`)

// runInForeground passes signals on to the program, and returns its exit code in the error.
func runInForeground(program *exec.Cmd) error {
	signals := make(chan os.Signal, 4)
	passed := slices.DeleteFunc([]os.Signal{syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP}, signal.Ignored)
	signal.Reset(passed...) // main would take Ctrl-C for an interruption of the command, and change the exit code
	signal.Notify(signals, passed...)
	defer signal.Stop(signals)
	runtime.LockOSThread() // Pdeathsig follows the thread
	defer runtime.UnlockOSThread()
	program.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	if err := program.Start(); err != nil {
		return command.InfraError(fmt.Errorf("run psql: %w", err))
	}
	ended := make(chan error, 1)
	go func() { ended <- program.Wait() }()
	for {
		select {
		case s := <-signals:
			if fromKeyboard := s == syscall.SIGINT && command.IsTerminal(program.Stdin); !fromKeyboard { // the terminal signals both
				_ = program.Process.Signal(s) // it may have ended
			}
		case err := <-ended:
			failed, ok := errors.AsType[*exec.ExitError](err)
			if !ok {
				return command.InfraError(err)
			}
			if status, ok := failed.Sys().(syscall.WaitStatus); ok && status.Signaled() {
				return command.WithCode(128+int(status.Signal()), command.ErrSilent)
			}
			return command.WithCode(failed.ExitCode(), command.ErrSilent)
		}
	}
}
