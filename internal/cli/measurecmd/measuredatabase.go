package measurecmd

import (
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/measure"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
	"github.com/holdfast-db/holdfast/internal/text/termtext"
)

func newMeasurePostgresCmd(env command.Env) *cobra.Command {
	var (
		asJSON      bool
		perTest     time.Duration
		bin, osUser string
	)
	cmd := &cobra.Command{
		Use:   "postgres",
		Short: "Measure the CPU time of a Postgres commit, to calibrate advise",
		Long: `Measure one client of pgbench -N on a temporary server with fsync off, alone and with a quorum of
two standbys. This is the part of a commit that no disk can shorten. The servers listen on private
Unix sockets, need about 400 MB in $TMPDIR, and are removed. No existing server is touched.`,
		Example: `  holdfast measure postgres --json > cpu.json
  holdfast advise --from cpu.json --from disks.json`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if perTest < time.Second || perTest > time.Minute {
				return fmt.Errorf("--for %v: use a duration from 1s to 1m", perTest)
			}
			dir, err := postgres.FindBinDir(bin)
			if err != nil {
				return err
			}
			install, err := localpg.Find(cmd.Context(), dir, 0, osUser)
			if err != nil {
				return err
			}
			p := newStepProgress(env.Stderr, 2*perTest+5*time.Second, asJSON)
			p.step(0, 1, "Postgres commits")
			report, err := measure.Postgres(cmd.Context(), install, time.Now(), int(perTest/time.Second))
			p.end()
			if err != nil {
				return measureError(err)
			}
			return command.PrintJSONOrText(env.Stdout, asJSON, report, postgresCPUText(report))
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	cmd.Flags().DurationVar(&perTest, "for", 5*time.Second, "duration of each test")
	cmd.Flags().StringVar(&bin, "pg-bin", "", "`DIR` of PostgreSQL's programs (default: the newest installed)")
	cmd.Flags().StringVar(&osUser, "user", "", "as root: the OS user that runs the servers (default postgres)")
	return cmd
}

func postgresCPUText(r *measure.PostgresReport) string {
	text := fmt.Sprintf("One instance:   %.3f ms a transaction\nQuorum commit:  %.3f ms a transaction\nPostgreSQL %s, pgbench -N, one client, without flushes or a network.\n",
		r.CPU.SingleMs, r.CPU.QuorumMs, r.Version)
	if r.CPU.Unsteady() {
		text += fmt.Sprintf("The slowest round took %.1f times as long as the fastest. Measure again when the machine is idle.\n", r.CPU.Spread)
	}
	return text
}

func newMeasureSQLiteCmd(env command.Env) *cobra.Command {
	var (
		asJSON  bool
		perTest time.Duration
	)
	cmd := &cobra.Command{
		Use:   "sqlite PATH",
		Short: "Measure SQLite's commit latency on a disk",
		Long: `Measure single-row commits in WAL mode, with synchronous=FULL and NORMAL, in a temporary database
in the directory PATH. If PATH is a file, its directory is used and the file is not opened.`,
		Example: `  holdfast measure sqlite /var/lib/app
  holdfast measure sqlite /mnt/volume --json > volume.json`,
		Args: command.WantArgs(1, 1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := checkTestDuration(perTest); err != nil {
				return err
			}
			p := newStepProgress(env.Stderr, 2*perTest, asJSON)
			p.step(0, 1, "SQLite commits")
			report, err := measure.SQLite(cmd.Context(), args[0], time.Now(), perTest)
			p.end()
			if err != nil {
				return measureError(err)
			}
			return command.PrintJSONOrText(env.Stdout, asJSON, report, sqliteCommitText(report))
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	cmd.Flags().DurationVar(&perTest, "for", 3*time.Second, "duration of each test")
	return cmd
}

func sqliteCommitText(r *measure.SQLiteReport) string {
	return latencyLine("FULL commit:", r.Full, "commits") + latencyLine("NORMAL commit:", r.Normal, "commits") +
		"FULL flushes every commit. NORMAL does not, and loses the latest commits in a power failure.\n" +
		termtext.Fit("Durability: "+r.Verdict.Word+". "+r.Verdict.Text, 4) +
		termtext.Fit(fmt.Sprintf("SQLite %s in WAL mode, on %s, in %s", r.Version, r.Facts["filesystem"], r.Path), 2)
}
