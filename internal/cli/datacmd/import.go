//go:build linux

package datacmd

import (
	"bufio"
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
	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/pgimport"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/conninfo"
)

func newImportCmd(env command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "import",
		Short: "Move a database into the cluster while it stays in use",
		Long: "Copy one database from another PostgreSQL server, follow its changes with logical replication, and switch\n" +
			"to the copy with a short pause of writes. Run the commands on any member. See docs/cluster/import.md.",
		Example: "  holdfast import start postgres://holdfast_import@db.example.com/shop --check\n  holdfast import start postgres://holdfast_import@db.example.com/shop\n" +
			"  holdfast import status\n  holdfast import cutover",
	}
	cmd.AddCommand(newImportStartCmd(env), newImportStatusCmd(env), localnode.WithStatusJSON(env, newImportCutoverCmd), localnode.WithStatusJSON(env, newImportAbortCmd))
	return cmd
}

// onImport makes cmd call run with a client of the local agent.
func onImport(env command.Env, cmd *cobra.Command, run func(ctx context.Context, c pgimport.Client, args []string) error) *cobra.Command {
	var f localnode.Agent
	f.Register(cmd)
	cmd.RunE = func(cmd *cobra.Command, args []string) error {
		socket, err := f.Socket(env)
		if err != nil {
			return err
		}
		last := ""
		return importError(run(cmd.Context(), pgimport.Client{Agent: admin.Client{Socket: socket}, Progress: func(step string) {
			if step != last {
				fmt.Fprintf(env.Stderr, "  %s\n", step)
			}
			last = step
		}}, args))
	}
	return cmd
}

func importError(err error) error {
	if _, coded := errors.AsType[*command.CodedError](err); coded {
		return err
	}
	if f, ok := errors.AsType[*pgimport.Failure](err); ok && f.Kind == pgimport.Refused {
		return command.WithCode(command.ExitRefused, err)
	} else if ok && f.Kind == pgimport.Mismatched {
		return command.WithCode(command.ExitBroken, err)
	}
	return localnode.WithExitCode(err)
}

func newImportStartCmd(env command.Env) *cobra.Command {
	var spec pgimport.Spec
	var check, asJSON bool
	cmd := &cobra.Command{
		Use:   "start SOURCE_DSN",
		Short: "Check a source database and begin to copy it",
		Long: "Check the source and every member, and rehearse the copy in a scratch server. Then begin the import and return.\n" +
			"The primary's agent does the work. The command exits with code 4, and changes nothing, if it finds an obstacle.\n\n" +
			"SOURCE_DSN is a postgres:// URI or a keyword string. Give the password in $PGPASSWORD or ~/.pgpass, or pass -\n" +
			"to read the whole string from standard input. Repeat the command to give a running import a new password or address.",
		Example: "  holdfast import start postgres://holdfast_import@db.example.com/shop --check\n  holdfast import start 'host=10.0.0.9 user=holdfast_import dbname=postgres' --database shop --exclude-schema auth\n" +
			"  holdfast import start - --offline < source.dsn",
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 1 { // command.WantArgs would quote one, which may be the password
				return errors.New("give SOURCE_DSN as one argument, in quotes")
			}
			return command.WantArgs(1, 1)(cmd, args)
		},
	}
	f := cmd.Flags()
	f.BoolVar(&check, "check", false, "only rehearse, and list the obstacles and their fixes")
	f.BoolVar(&spec.Offline, "offline", false, "dump and restore without logical replication")
	f.StringVar(&spec.Database, "database", "", "name of the database in this cluster (default: as on the source)")
	f.StringArrayVar(&spec.ExcludeSchemas, "exclude-schema", nil, "leave out this schema, such as a provider's own; can be repeated")
	f.IntVarP(&spec.Jobs, "jobs", "j", 0, "tables to copy and compare at a time (default: the primary's CPUs, from 2 to 4)")
	f.BoolVar(&asJSON, "json", false, "with --check: print JSON")
	return onImport(env, cmd, func(ctx context.Context, c pgimport.Client, args []string) (err error) {
		switch {
		case f.Changed("jobs") && (spec.Jobs < 1 || spec.Jobs > pgimport.MaxJobs):
			return command.WithCode(command.ExitUsage, fmt.Errorf("--jobs must be from 1 to %d", pgimport.MaxJobs))
		case asJSON && !check:
			return command.WithCode(command.ExitUsage, errors.New("--json needs --check; use `holdfast import status --json` after the start"))
		}
		if spec.Source, err = readSourceDSN(env, args[0]); err != nil {
			return command.WithCode(command.ExitUsage, fmt.Errorf("SOURCE_DSN: %w", err))
		}
		run, next := c.Start, "The import is under way. Follow it with `holdfast import status`."
		if check {
			run, next = c.Check, "No obstacles. Run the command without --check to begin."
		}
		report, err := run(ctx, spec)
		if err != nil {
			return err
		}
		if report == nil {
			fmt.Fprintln(env.Stdout, "This import is already under way. Follow it with `holdfast import status`.")
			return nil
		}
		if err := command.PrintResult(env, asJSON, report, printImportReport); err != nil {
			return err
		}
		if len(report.Obstacles) > 0 {
			return command.WithCode(command.ExitRefused, errors.New("nothing was changed: fix the obstacles and run the command again"))
		}
		if !asJSON {
			fmt.Fprintln(env.Stdout, "\n"+next)
		}
		return nil
	})
}

func readSourceDSN(env command.Env, arg string) (conninfo.Info, error) {
	text := arg
	if arg == "-" {
		var err error
		if text, err = bufio.NewReader(io.LimitReader(env.Stdin, 64<<10)).ReadString('\n'); text == "" {
			return conninfo.Info{}, fmt.Errorf("read standard input: %w", err)
		}
	}
	info, inline, err := conninfo.Resolve(text, env.Getenv)
	if inline && arg != "-" {
		fmt.Fprintln(env.Stderr, "Warning: other users and your shell's history can see a password in an argument. Prefer $PGPASSWORD or ~/.pgpass.")
	}
	return info, err
}

func newImportStatusCmd(env command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "status", Short: "Show the progress of the import",
		Long:    "Show the phase, progress, lag and errors of the current or last import, the WAL that the source retains,\nand whether a cutover can begin.",
		Example: "  holdfast import status\n  until holdfast import status --json | jq -e .ready; do sleep 5; done",
	}
	asJSON := cmd.Flags().Bool("json", false, "print JSON")
	return onImport(env, cmd, func(ctx context.Context, c pgimport.Client, _ []string) error {
		s, err := c.Status(ctx)
		if err != nil {
			return err
		}
		return command.PrintResult(env, *asJSON, s, printImportStatus)
	})
}

func newImportCutoverCmd(env command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "cutover", Short: "Stop writes at the source and open the imported database",
		Long: "Compare schemas and contents while the source stays in use, and ask for confirmation. Then close the source to clients,\n" +
			"wait for its last write, copy what replication leaves out, and open the target. If that fails or exceeds --timeout,\n" +
			"the source is reopened and the import continues. Exit code 3 means that the contents differ.",
		Example: "  holdfast import cutover\n  holdfast import cutover --yes --timeout 30s",
	}
	yes := cmd.Flags().Bool("yes", false, "do not ask for confirmation")
	timeout := cmd.Flags().Duration("timeout", 0, "longest time without writes (default 10s, or 1h for an offline import)")
	allowed := cmd.Flags().StringArray("allow-superuser", nil, "go on although this superuser, which must not write, has sessions on the source; can be repeated")
	accepted := cmd.Flags().StringSlice("accept-loss", nil, "go on although the copy lacks the part of the source with this `name`; can be repeated")
	return onImport(env, cmd, func(ctx context.Context, c pgimport.Client, _ []string) error {
		for _, name := range *accepted {
			if known := pgimport.LossNames(); !slices.Contains(known, name) {
				return command.WithCode(command.ExitUsage, fmt.Errorf("no loss is named %q: use %s", name, strings.Join(known, ", ")))
			}
		}
		if cmd.Flags().Changed("timeout") && *timeout <= 0 {
			return command.WithCode(command.ExitUsage, errors.New("--timeout must be positive"))
		}
		s, err := c.Status(ctx)
		switch {
		case err != nil:
			return err
		case s.Phase.Opened():
			printImportStatus(env.Stdout, s)
			return nil
		case s.Phase != pgimport.PhaseStreaming && s.Phase != pgimport.PhaseCopied:
			return command.WithCode(command.ExitRefused, fmt.Errorf("a cutover cannot begin in phase %s: see `holdfast import status`", s.Phase))
		}
		cutover := c.NewCutover()
		cutover.AllowSuperusers, cutover.AcceptLoss = *allowed, *accepted
		return runCutover(ctx, env, cutover, s, *yes, *timeout)
	})
}

// runCutover lets a person choose the moment after the slow part. It asks a script first.
func runCutover(ctx context.Context, env command.Env, cutover pgimport.Cutover, s pgimport.Status, yes bool, timeout time.Duration) error {
	askLate := command.IsTerminal(env.Stdin)
	if !askLate {
		if err := command.Confirm(env, yes, cutoverCost(s)); err != nil {
			return err
		}
	}
	tables, err := cutover.Verify(ctx)
	if err != nil {
		return err
	}
	if !s.Offline {
		fmt.Fprintf(env.Stdout, "The schemas and the contents of the replicated tables (%d) are equal.\n", tables)
	}
	if askLate {
		answer := make(chan error, 1)
		go func() { answer <- command.Confirm(env, yes, cutoverCost(s)) }()
		select {
		case err = <-answer:
		case <-ctx.Done():
			err = errors.New("nothing was done")
		}
		if err != nil {
			return err
		}
	}
	s, job, err := cutover.Switch(ctx, timeout)
	if err != nil {
		return err
	}
	fmt.Fprintf(env.Stdout, "Database %s is open in this cluster, and the source is closed.\n", s.Database)
	if job.GapMS > 0 {
		fmt.Fprintf(env.Stdout, "Writes stopped for %.2f s. Every table (%d) has passed its comparison.\n", job.GapMS/1000, job.Tables)
	}
	fmt.Fprintln(env.Stdout, "Point the application at this cluster now; `holdfast dsn` prints the connection strings.")
	printGoBack(env.Stdout, s)
	cutover.Progress = func(string) {}
	if s, err = cutover.AwaitCleanup(ctx); err != nil {
		fmt.Fprintf(env.Stderr, "Warning: the source may still have the import's slot (%v). The agent keeps trying to drop it: see `holdfast import status`.\n", err)
	}
	printLeftovers(env.Stdout, s)
	return nil
}

func cutoverCost(s pgimport.Status) string {
	text := fmt.Sprintf("The cutover disconnects all clients of %s and keeps them out.", s.Source)
	if len(s.RolesWithoutPassword) > 0 {
		text += "\nThese roles cannot log in here until you set their passwords: " + strings.Join(s.RolesWithoutPassword, ", ") + "."
	}
	return text
}

func newImportAbortCmd(env command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use: "abort", Short: "Cancel the import and leave the source as it was",
		Long: "Reopen the source if a cutover closed it, and drop the import's slot and publication there. Then drop the copy and\n" +
			"the roles that the import created. After a finished cutover, the command refuses.",
		Example: "  holdfast import abort",
	}
	force := cmd.Flags().Bool("force", false, "finish even if the source is unreachable, and print the statements to run there")
	return onImport(env, cmd, func(ctx context.Context, c pgimport.Client, _ []string) error {
		s, err := c.Abort(ctx, *force)
		switch {
		case err != nil:
			return err
		case s.Phase == pgimport.PhaseNone:
			fmt.Fprintln(env.Stdout, "There is no import.")
		case s.Phase.Opened():
			fmt.Fprintf(env.Stdout, "The import is finished. Database %s stays open.\n", s.Database)
		case len(s.CleanupSQL) > 0:
			fmt.Fprintln(env.Stdout, "The import is aborted, but the source was not cleaned.")
		default:
			fmt.Fprintln(env.Stdout, "The import is aborted. The source is as it was, and the copy is dropped.")
		}
		if !s.Phase.Opened() {
			for _, note := range s.Notes {
				fmt.Fprintln(env.Stdout, note)
			}
		}
		printLeftovers(env.Stdout, s)
		return nil
	})
}
