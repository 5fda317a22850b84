package provecmd

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/lab"
	"github.com/holdfast-db/holdfast/internal/lab/report"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

type labReportFlags struct {
	cell, html string
	asJSON     bool
}

func newLabReportCmd(env command.Env) *cobra.Command {
	var f labReportFlags
	cmd := &cobra.Command{
		Use:   "report DIR",
		Short: "Print a run's full report and regenerate report.html",
		Long: "Print the report for DIR/run.json and write it as HTML to DIR/report.html or the --html file.\n" +
			"To report on one cell, pass --cell its number in the plan or its ID (the part after # in\n" +
			"the report's links).",
		Example: "  holdfast lab report holdfast-runs/demo\n" +
			"  holdfast lab report holdfast-runs/demo --cell 12\n" +
			"  holdfast lab report holdfast-runs/demo --cell cell-pg-any1-local-nvme-power-off-r1 --html cut.html",
		Args: oneRunFolder,
		RunE: func(_ *cobra.Command, args []string) error {
			run, err := result.Read(args[0])
			if err != nil {
				return err
			}
			if run.Finished == "" {
				lab.Conclude(run)
			}
			if f.cell != "" {
				return labReportCell(env, run, f)
			}
			return labReport(env, args[0], run, f)
		},
	}
	cmd.Flags().StringVar(&f.cell, "cell", "", "report on one `cell`, by number or ID")
	cmd.Flags().StringVar(&f.html, "html", "", "write the HTML report to this `file` instead of DIR/report.html")
	cmd.Flags().BoolVar(&f.asJSON, "json", false, "print the run or cell as JSON")
	return cmd
}

// labReport prints the report also where its page cannot be written: a run that
// was archived, or that belongs to somebody else, can be read all the same.
func labReport(env command.Env, dir string, run *result.Run, f labReportFlags) error {
	name := f.html
	if name == "" {
		name = filepath.Join(dir, "report.html")
	}
	unwritten := writePage(name, func(w io.Writer) error { return report.HTML(w, run) })
	var err error
	if f.asJSON {
		err = json.NewEncoder(env.Stdout).Encode(run)
	} else {
		err = report.Text(env.Stdout, run, textOptions(env))
	}
	if err != nil {
		return command.InfraError(err)
	}
	switch {
	case unwritten == nil:
		fmt.Fprintf(env.Stderr, "report: %s\n", name)
		return nil
	case f.html == "" && readOnly(unwritten):
		fmt.Fprintf(env.Stderr, "%s is not writable, so report.html was not updated; use --html FILE to write it elsewhere\n", dir)
		return nil
	}
	return command.InfraError(unwritten)
}

func readOnly(err error) bool {
	return errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EROFS)
}

// labReportCell prints one cell, and writes its page where one was asked for.
func labReportCell(env command.Env, run *result.Run, f labReportFlags) error {
	cell, _, err := report.FindCell(run, f.cell)
	if err != nil {
		return err
	}
	if f.html != "" {
		if err := writePage(f.html, func(w io.Writer) error { return report.HTMLCell(w, run, f.cell) }); err != nil {
			return command.InfraError(err)
		}
	}
	if f.asJSON {
		err = json.NewEncoder(env.Stdout).Encode(cell)
	} else {
		err = report.TextCell(env.Stdout, run, f.cell, textOptions(env))
	}
	if err == nil && f.html != "" {
		fmt.Fprintf(env.Stderr, "report: %s\n", f.html)
	}
	return command.InfraError(err)
}

// writePage replaces a page as a whole, so that no reader finds half of one.
func writePage(name string, write func(io.Writer) error) error {
	if err := atomicfile.WriteFunc(name, 0o644, write); err != nil {
		return fmt.Errorf("write the report: %w", err)
	}
	return nil
}

// sumOf is what the cells of a cumulative study come to, over all of its runs.
func sumOf(run *result.Run) string {
	sum := map[string]float64{}
	slowest, judged, stopped, untimed := 0.0, 0, 0, 0
	atLeast := "at most"
	under, silent, storms := 0.0, 0.0, 0
	for i := range run.Cells {
		c := &run.Cells[i]
		if c.Verdict == result.Unknown || c.Verdict == result.Invalid {
			continue
		}
		judged++
		for _, m := range []string{"faults", "acked", "lost", "ghost", "phantom", "duplicated", "not_rejoined"} {
			sum[m] += c.Metrics[m]
		}
		if ms, share, ok := c.UnderFaults(); ok {
			under, silent, storms = max(under, ms), silent+share, storms+1
		}
		ms, open, timed := c.Outage()
		switch {
		case c.Stopped():
			stopped++
		case !timed:
			untimed++
		default:
			if slowest = max(slowest, ms); open && ms == slowest {
				atLeast = "or longer"
			}
		}
	}
	runs := "1 run"
	if run.Extended > 0 {
		runs = fmt.Sprintf("%d runs", run.Extended+1)
	}
	parts := []string{fmt.Sprintf("Total of %s in %s: %s faults, %s acknowledged writes, %s lost, %s ghosts, %s phantoms, %s duplicates",
		result.NumCells(judged), runs, result.Count(sum["faults"]), result.Count(sum["acked"]), result.Count(sum["lost"]), result.Count(sum["ghost"]),
		result.Count(sum["phantom"]), result.Count(sum["duplicated"]))}
	if storms > 0 {
		parts = append(parts, fmt.Sprintf("longest downtime during faults %.1f s, no writes in %.0f%% of the seconds", under/1000, 100*silent/float64(storms)))
	}
	if timed := judged - stopped - untimed; timed > 0 {
		parts = append(parts, fmt.Sprintf("downtime after a cell's last fault %.1f s %s", slowest/1000, atLeast))
	}
	if stopped > 0 {
		parts = append(parts, result.NumCells(stopped)+" in which writes never resumed")
	}
	if untimed > 0 {
		parts = append(parts, result.NumCells(untimed)+" not timed because the lab stalled")
	}
	parts = append(parts, "a node did not rejoin in "+result.NumCells(int(sum["not_rejoined"])), result.NumCells(len(run.Cells)-judged+len(run.Skipped))+" without a verdict")
	return strings.Join(parts, "; ") + "."
}
