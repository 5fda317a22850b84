package measurecmd

import (
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/measure"
	"github.com/holdfast-db/holdfast/internal/text/termtext"
)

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
