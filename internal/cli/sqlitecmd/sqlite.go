//go:build linux

package sqlitecmd

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/sqlite"
	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/guard"
	"github.com/holdfast-db/holdfast/internal/sqlite/litestream"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
	"github.com/holdfast-db/holdfast/internal/text/termtext"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

const sqliteTime = "2006-01-02 15:04:05.000 MST"

func newSQLiteCmd(env command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "sqlite",
		Short: "Replicate SQLite with Litestream, with alarms, standbys and failover",
		Long: `Replicate SQLite databases to a bucket, keep standbys, and promote them. Litestream is built in.
DB is a directory, whose databases and other files are replicated together, or a single database file.
URL is s3://bucket/prefix or file:///path, one per DB.`,
		Example: "  holdfast sqlite replicate storage/ s3://backups/app --exec ./server\n  holdfast sqlite status s3://backups/app",

		SuggestionsMinimumDistance: 2,
	}
	cmd.AddCommand(newSQLiteRunCmd(env), newSQLiteWatchdogCmd(), newSQLiteReplicateCmd(env), newSQLiteStatusCmd(env), newSQLiteFollowCmd(env), newSQLitePromoteCmd(env), newSQLiteRestoreCmd(env))
	cmd.AddCommand(newSQLiteExecCmd(env), newSQLiteSyncCmd(env), newSQLiteReloadCmd(env), newSQLiteUnsealCmd(env), newSQLiteLitestreamCmd(env))
	return cmd
}

func newSQLiteRunCmd(env command.Env) *cobra.Command {
	var f sqliteFlags
	cmd := &cobra.Command{
		Use:   "run DB URL",
		Short: "Run an application on one of several hosts, with automatic failover",
		Long: `Run the same command on every host, first on the one that has the database. One becomes the primary and starts --exec.
Each commit returns once a standby has flushed it, and that standby takes over when the primary dies.
The hosts connect to each other's TCP port 7482, or to --listen if that is not on loopback.`,
		Example: `  holdfast sqlite run storage/ s3://backups/shop --exec "bin/rails server"
  holdfast sqlite run app.db s3://backups/app --exec ./server`,
		Args: command.WantArgs(2, 2),
		RunE: func(cmd *cobra.Command, args []string) error {
			if strings.TrimSpace(f.Exec) == "" || f.FenceAfter == 0 {
				return errors.New("automatic failover must be able to stop the application: give --exec, and a --fence-after of at least 5s")
			}
			f.Stretch = !cmd.Flags().Changed("fence-after")
			o, err := f.serviceOptions(env, args[0], args[1])
			if err != nil {
				return err
			}
			return sqliteError(sqlite.Run(cmd.Context(), o))
		},
	}
	f.FenceAfter = failover.MinLease
	f.registerService(cmd)
	cmd.Flags().StringVar(&f.StandbyListen, "standby-listen", "", "the application's `address`, such as :80, at which a standby answers the health check of a deploy with Kamal")
	f.access.RegisterAccess(cmd, "")
	return cmd
}

func newSQLiteWatchdogCmd() *cobra.Command {
	return &cobra.Command{
		Use:    guard.Command,
		Short:  "Run the application, and stop it at the end of its lease",
		Hidden: true,
		RunE:   func(*cobra.Command, []string) error { return guard.Serve(os.Environ()) },
	}
}

func newSQLiteLitestreamCmd(env command.Env) *cobra.Command {
	return &cobra.Command{
		Use:    litestream.Command,
		Short:  "Upload and compact the databases of a primary",
		Hidden: true,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return litestream.Serve(cmd.Context(), env.Stdin, env.Stdout, env.Stderr)
		},
	}
}

func newSQLiteReplicateCmd(env command.Env) *cobra.Command {
	var f sqliteFlags
	cmd := &cobra.Command{
		Use:   "replicate DB URL",
		Short: "Run a database as the primary and replicate it",
		Long: `Replicate DB to URL until stopped. A missing DB is restored first, or created if URL is empty.
A plain Litestream replica at URL is adopted. A stale file or a second primary is refused.
When another host is promoted, holdfast stops the application, seals DB and exits with code 4.
If that promotion fails, it starts the application again.`,
		Example: `  holdfast sqlite replicate storage/ s3://backups/app --exec ./server`,
		Args:    command.WantArgs(2, 2),
		RunE: func(cmd *cobra.Command, args []string) error {
			o, err := f.serviceOptions(env, args[0], args[1])
			if err != nil {
				return err
			}
			return sqliteError(sqlite.Replicate(cmd.Context(), o))
		},
	}
	f.registerService(cmd)
	f.access.RegisterAccess(cmd, "")
	cmd.Flags().BoolVar(&f.Force, "force", false, "make DB the newest state even if the replica is newer, or move it to a new URL")
	return cmd
}

func newSQLiteFollowCmd(env command.Env) *cobra.Command {
	var f sqliteFlags
	cmd := &cobra.Command{
		Use:   "follow URL DB",
		Short: "Keep a readable standby",
		Long: `Restore DB from URL and keep it up to date. DB is sealed, so it refuses writes. Read it with a busy timeout.
After "holdfast sqlite promote DB" this command runs the primary and starts --exec, also when restarted.`,
		Example: `  holdfast sqlite follow s3://backups/app storage/ --exec ./server`,
		Args:    command.WantArgs(2, 2),
		RunE: func(cmd *cobra.Command, args []string) error {
			o, err := f.serviceOptions(env, args[1], args[0])
			if err != nil {
				return err
			}
			return sqliteError(sqlite.Follow(cmd.Context(), o))
		},
	}
	f.registerService(cmd)
	f.access.RegisterAccess(cmd, "")
	cmd.Flags().BoolVar(&f.Rejoin, "rejoin", false, "make a superseded primary a standby, and keep its own commits in DB.old-TIME")
	return cmd
}

func newSQLitePromoteCmd(env command.Env) *cobra.Command {
	var f sqliteFlags
	var request sqlite.PromotionRequest
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "promote DB",
		Short: "Make a standby the primary",
		Long: `Claim the next epoch, which stops the old primary. Then apply its last commits, verify every page, and start replicating.
If commits may be lost, or the old primary may go on acknowledging them, it says which and exits with code 4.

The running "holdfast sqlite follow" becomes the primary, with its own flags. If none is running,
this command stays in the foreground as the primary, and takes the flags of "replicate".`,
		Example: `  holdfast sqlite promote storage/
  holdfast sqlite promote storage/ --planned`,
		Args: command.WantArgs(1, 1),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if request.ApplyLog && !request.AllowDataLoss {
				return sqliteError(errkind.Invalid("--apply-log may still lose commits: add --allow-data-loss"))
			}
			foreground := false // a running standby would ignore these flags
			cmd.Flags().Visit(func(flag *pflag.Flag) {
				foreground = foreground || !slices.Contains([]string{"planned", "allow-data-loss", "apply-log", "json"}, flag.Name)
			})
			if !foreground {
				if p, err := sqlite.Promote(cmd.Context(), args[0], request); err == nil {
					if err := command.PrintResult(env, asJSON, p, printPromotion); err != nil || p.Silence == "" {
						return err
					}
					return command.WithCode(command.ExitBroken, command.ErrSilent)
				} else if !errors.Is(err, statedir.ErrNotRunning) {
					return sqliteError(err)
				}
			}
			if f.access.Options.Options, err = sqlite.StandbySource(args[0]); err != nil {
				return sqliteError(err)
			}
			o, err := f.serviceOptions(env, args[0], f.access.Options.URL)
			if err != nil {
				return err
			}
			return sqliteError(sqlite.PromoteStopped(cmd.Context(), o, request, func(p sqlite.Promotion) {
				_ = command.PrintResult(env, asJSON, p, printPromotion)
				o.Log.Info("no follow process was running, so this command keeps replicating until it is stopped")
			}))
		},
	}
	f.registerService(cmd)
	cmd.Flags().BoolVar(&request.Planned, "planned", false, "fail unless the old primary hands over every commit")
	cmd.Flags().BoolVar(&request.AllowDataLoss, "allow-data-loss", false, "give up missing commits; power the old primary off first")
	cmd.Flags().BoolVar(&request.ApplyLog, "apply-log", false, "also apply a commit log of 1.1, and check the result")
	cmd.MarkFlagsMutuallyExclusive("planned", "allow-data-loss")
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

func printPromotion(w io.Writer, p sqlite.Promotion) {
	fmt.Fprintf(w, "Promoted to primary of epoch %d in %.1f s.\n", p.Epoch, p.Seconds)
	switch host := termtext.Clean(p.OldHost); {
	case p.Sealed && !p.FilesKept:
		fmt.Fprintf(w, "Every commit was kept: %s uploaded them all and sealed its file.\n", host)
	case p.Sealed:
		fmt.Fprintf(w, "Nothing was lost: %s uploaded every commit and sealed its file.\n", host)
	case p.Synchronous:
		fmt.Fprintln(w, termtext.Clean(p.KeptBySynchronous()))
		if !p.Fenced {
			fmt.Fprintln(w, "That application can commit nothing more, but may still answer reads: make sure that it is stopped.")
		}
	case p.Lossless:
		fmt.Fprintf(w, "%s stopped and uploaded every commit. Its file was not sealed, so anything written there since is missing.\n", host)
	default:
		fmt.Fprintf(w, "Commits on %s after %s may be lost (%.1f s up to this promotion).\n", host, p.Through.Format(sqliteTime), p.MaxLoss)
		if !p.Fenced {
			fmt.Fprint(w, "Make sure that its application is stopped. ")
		}
		fmt.Fprintln(w, "Its database file keeps those commits.")
	}
	for _, more := range []string{p.LogFate(), p.FileLoss()} {
		if more != "" {
			fmt.Fprintln(w, termtext.Clean(more))
		}
	}
	if p.Silence != "" {
		fmt.Fprintln(w, termtext.Clean("ALARM "+string(alarm.SQLiteApplication)+": "+p.Silence))
	}
	if !p.Supervised {
		fmt.Fprintln(w, "This host runs without --exec: start the application now.")
	}
	fmt.Fprintln(w, "New commits are backed up once `holdfast sqlite status` says healthy.")
}

func newSQLiteRestoreCmd(env command.Env) *cobra.Command {
	var f sqliteFlags
	var at time.Time
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "restore URL DB",
		Short: "Restore a database to a new file",
		Long: `Restore the latest state, or the last one before a time in any epoch, and check it. DB must not exist,
or be a directory without databases if URL holds a directory. Its other files come back too.`,
		Example: `  holdfast sqlite restore s3://backups/shop copy/
  holdfast sqlite restore s3://backups/app copy.db --to-time "10 minutes ago"`,
		Args: command.WantArgs(2, 2),
		RunE: func(cmd *cobra.Command, args []string) error {
			o, err := f.options(env, args[1], args[0])
			if err != nil {
				return err
			}
			r, err := sqlite.Restore(cmd.Context(), o, at)
			if err != nil {
				return sqliteError(err)
			}
			return command.PrintResult(env, asJSON, r, func(w io.Writer, r sqlite.Restored) {
				fmt.Fprintf(w, "Restored %s as of %s (epoch %d, transaction %d): %s in %.1f s.\n",
					r.Path, r.Time.Format(sqliteTime), r.Epoch, r.TXID, units.Bytes(r.Bytes), r.Seconds)
				for _, file := range r.Files {
					fmt.Fprintf(w, "  %s: %s, last changed %s\n", termtext.Clean(file.Name), units.Bytes(file.Bytes), file.Time.Format(sqliteTime))
				}
				if r.Others.Files > 0 {
					fmt.Fprintf(w, "  %d other files: %s\n", r.Others.Files, units.Bytes(r.Others.Bytes))
				}
				for _, name := range r.Others.Late {
					fmt.Fprintf(w, "This state lacks %s, which was still on its way to the bucket.\n", termtext.Clean(name))
				}
				for _, path := range r.Others.Kept {
					fmt.Fprintf(w, "A file that was in the way is now %s.\n", termtext.Clean(path))
				}
			})
		},
	}
	f.registerIdentity(cmd)
	f.access.RegisterAccess(cmd, "")
	cmd.Flags().Func("to-time", "restore the last state before this `time`: \"2026-03-01 14:30\", \"14:30 UTC\", \"10 minutes ago\"", func(s string) (err error) {
		at, err = restore.ParseTime(s, time.Now())
		return err
	})
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

func newSQLiteStatusCmd(env command.Env) *cobra.Command {
	var f sqliteFlags
	var asJSON, verify bool
	cmd := &cobra.Command{
		Use:   "status URL",
		Short: "Show the hosts, the replica's lag, and whether a failover would work",
		Long: `Compare the primary's heartbeat with the files in the bucket, and read those that the primary has not verified.
It needs only read access. It waits for the next heartbeat and for the standbys' next reports, usually for three to eight seconds.
The exit code is 0 if replication is healthy, 3 for an alarm, and 2 if the bucket is unreachable.`,
		Example: `  holdfast sqlite status s3://backups/app`,
		Args:    command.WantArgs(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			o, err := f.options(env, "", args[0])
			if err != nil {
				return err
			}
			r, err := replica.OpenWith(cmd.Context(), o.Bucket, o.Keys)
			if err != nil {
				return err
			}
			s, err := sqlite.Status(cmd.Context(), r, verify)
			if err != nil {
				return sqliteError(err)
			}
			if err := command.PrintResult(env, asJSON, s, printSQLiteStatus); err != nil || s.Healthy {
				return err
			}
			return command.WithCode(command.ExitBroken, command.ErrSilent)
		},
	}
	f.access.RegisterAccess(cmd, "")
	f.registerIdentity(cmd)
	cmd.Flags().BoolVar(&verify, "verify", false, "download and verify every file that a restore needs")
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

func printSQLiteStatus(w io.Writer, s replica.Status) {
	if s.Healthy {
		fmt.Fprintf(w, "Healthy: the replica is %.2f s behind the primary.\n", s.Lag)
	}
	for _, a := range s.Alarms {
		fmt.Fprintln(w, termtext.Clean("ALARM "+a.String()))
	}
	if len(s.Hosts) == 0 { // an emptied prefix names no primary
		return
	}
	if s.Unverified > 0 {
		fmt.Fprintf(w, "Nobody has read back %s of the replica; --verify does.\n", units.Bytes(s.Unverified))
	}
	fmt.Fprintf(w, "\nPrimary         %s\nPosition        epoch %d, transaction %d\n", termtext.Clean(s.Host), s.Epoch, s.TXID)
	if !s.Through.IsZero() {
		fmt.Fprintf(w, "Verified up to  %s\n", s.Through.UTC().Format(sqliteTime))
	}
	fmt.Fprintf(w, "Bucket          %s in %d objects\n", units.Bytes(s.Bytes), s.Objects)
	if s.Encrypted {
		fmt.Fprintln(w, "Encryption      age; only `holdfast sqlite restore` can read the replica")
	} else if len(s.Files) == 0 {
		fmt.Fprintln(w, "Litestream URL ", s.ReplicaURL)
	}
	for _, f := range s.Files {
		fmt.Fprintf(w, "Database        %s, transaction %d, Litestream URL %s\n", termtext.Clean(f.Name), f.TXID, f.ReplicaURL)
	}
	if s.NeedsBase && !s.Encrypted {
		fmt.Fprintln(w, "                `litestream restore` fails until a running primary has copied the earlier epoch's files; `holdfast sqlite restore` works")
	}
	if s.DatabaseOnly {
		fmt.Fprintln(w, "Covers          only the database; name its directory to replicate uploads and other files too")
	}
	if len(s.Neighbours) > 0 {
		fmt.Fprintf(w, "Not replicated  %s (written beside it since the primary started)\n", termtext.Clean(strings.Join(s.Neighbours, ", ")))
	}
	if s.Kept > 0 {
		fmt.Fprintf(w, "Kept files      %d in %s, which may hold lost commits\n", s.Kept, replica.KeptDir)
	}
	printUnprotectedFiles(w, s.OtherFiles)
	printSQLiteNotifications(w, s)
	printSQLiteHosts(w, s)
}

func printUnprotectedFiles(w io.Writer, files replica.UnprotectedFiles) {
	for _, name := range files.Names {
		fmt.Fprintf(w, "On its way      %s, which a failover would lack\n", termtext.Clean(name))
	}
	if more := files.Late - len(files.Names); more > 0 {
		fmt.Fprintf(w, "                and %d more\n", more)
	}
	for _, name := range files.Lacking {
		fmt.Fprintf(w, "Missing         %s, until the former primary has returned it; keep that host\n", termtext.Clean(name))
	}
	for _, name := range files.Restless {
		fmt.Fprintf(w, "Not copied      %s changes too fast, and delays the deletions in its folder; --exclude leaves it out\n", termtext.Clean(name))
	}
}

func printSQLiteNotifications(w io.Writer, s replica.Status) {
	if len(s.Notifications) == 0 {
		fmt.Fprintln(w, "Notifications   none: no running host has --notify")
	}
	for _, n := range s.Notifications {
		var channels []string
		for _, to := range n.Receivers {
			text := string(to.Channel)
			if slices.ContainsFunc(n.Failures, func(f notify.Failure) bool { return f.Channel == to.Channel }) {
				text += " FAILING"
			}
			channels = append(channels, text)
		}
		line := n.Host + ": " + strings.Join(channels, ", ")
		if n.PingWithheld != "" && n.Role == replica.RolePrimary {
			line += "; last ping WITHHELD: " + n.PingWithheld
		}
		fmt.Fprintln(w, "Notifications  ", termtext.Clean(line))
	}
}

func printSQLiteHosts(w io.Writer, s replica.Status) {
	table := tabwriter.NewWriter(w, 0, 0, 2, ' ', 0)
	fmt.Fprintln(table, "\nHOST\tROLE\tEPOCH\tTRANSACTION\tTAKES OVER")
	for i, h := range s.Hosts {
		verdict := "no: " + h.Reason
		switch {
		case i == 0:
			verdict = "-"
		case h.Ready && h.Synchronous:
			verdict = "yes, commits wait for it"
		case h.Ready:
			verdict = "yes, but it may lack the last commits (--async)"
		case h.Synchronous:
			verdict += "; commits wait for it"
		}
		fmt.Fprintf(table, "%s\t%s\t%d\t%d\t%s\n", termtext.Clean(h.Host), termtext.Clean(h.Role), h.Epoch, h.TXID, termtext.Clean(verdict))
	}
	_ = table.Flush()
	if s.Ungated > 0 && s.Unprotected == "" {
		fmt.Fprintf(w, "\nOther programs have committed without waiting for the standby (%d seen). `holdfast sqlite exec` makes them wait.\n", s.Ungated)
	}
	switch {
	case s.FailoverLossy:
		fmt.Fprintln(w, "\nFailover: ready (asynchronous: it may lose the last commits)")
	case s.FailoverReady:
		fmt.Fprintln(w, "\nFailover: ready")
	default:
		fmt.Fprintln(w, "\nFailover: not ready:", termtext.Clean(s.FailoverReason))
	}
}
