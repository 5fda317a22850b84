//go:build linux

package sqlitecmd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/sqlite"
)

func newSQLiteExecCmd(env command.Env) *cobra.Command {
	return &cobra.Command{
		Use:   "exec DB -- COMMAND [ARGUMENT...]",
		Short: "Run a cron job or a console on the primary, and skip it elsewhere",
		Long: `Run COMMAND if this host is the primary of DB. Its commits wait for the standby, as the application's do.
If another host is the primary, do nothing and exit with 0, so that every host can have the same cron job.
Wait through a start or a handover. Exit with 4 if holdfast is stopped here, or sees no primary for two minutes.

The exit code is that of COMMAND. If the host stops being the primary meanwhile, COMMAND is stopped and the exit code is 4.`,
		Example: `  holdfast sqlite exec storage/ -- ./send-invoices
  holdfast sqlite exec storage/ -- bin/rails console`,
		Args: func(cmd *cobra.Command, args []string) error {
			if cmd.ArgsLenAtDash() != 1 || len(args) < 2 {
				return errors.New("expected the database, two dashes and a command, as in `holdfast sqlite exec app.db -- ./send-invoices`")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			child := exec.CommandContext(context.WithoutCancel(cmd.Context()), args[1], args[2:]...)
			child.Stdin, child.Stdout, child.Stderr = env.Stdin, env.Stdout, env.Stderr
			signals, stop := forwardedSignals(command.IsTerminal(env.Stdin))
			defer stop()
			return execResult(env, args[0], sqlite.Exec(cmd.Context(), args[0], child, signals))
		},
	}
}

// forwardedSignals returns the signals for a command. That inherits each signal which this process ignores.
func forwardedSignals(onTerminal bool) (signals <-chan os.Signal, stop func()) {
	forwarded, dropped := make(chan os.Signal, 8), make(chan os.Signal, 1)
	signal.Notify(forwarded, syscall.SIGTERM, syscall.SIGUSR1, syscall.SIGUSR2)
	signal.Notify(dropped, syscall.SIGPIPE, syscall.SIGQUIT)
	if !signal.Ignored(syscall.SIGHUP) { // as nohup has it
		signal.Notify(forwarded, syscall.SIGHUP)
	}
	if !onTerminal { // a terminal sends these to the command too
		signal.Notify(forwarded, syscall.SIGINT, syscall.SIGQUIT)
	}
	return forwarded, func() {
		signal.Stop(forwarded)
		signal.Stop(dropped)
	}
}

func execResult(env command.Env, path string, err error) error {
	exit, exited := errors.AsType[*exec.ExitError](err)
	switch {
	case err == nil:
		return nil
	case errors.Is(err, sqlite.ErrNotPrimary):
		if command.IsTerminal(env.Stdin) {
			fmt.Fprintf(env.Stderr, "Skipped: another host is the primary of %s.\n", path)
		}
		return nil
	case errors.Is(err, sqlite.ErrPrimaryEnded):
		return command.WithCode(command.ExitRefused, err)
	case !exited:
		return sqliteError(err)
	}
	if status := exit.Sys().(syscall.WaitStatus); status.Signaled() {
		return command.WithCode(128+int(status.Signal()), command.ErrSilent)
	}
	return command.WithCode(exit.ExitCode(), command.ErrSilent)
}
