package provecmd

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/lab"
	"github.com/holdfast-db/holdfast/internal/lab/result"
)

func newLabCompareCmd(env command.Env) *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "compare DIR DIR",
		Short: "Compare two runs",
		Long: "Compare the experiments that two runs have in common. Prints fault outcomes, then the ratio of\n" +
			"the second run to the first with its 95 % confidence interval. A ratio within the noise counts\n" +
			"as no difference. Downtime is compared only if writes resumed in every cell.",
		Example: "  holdfast lab compare holdfast-runs/monday holdfast-runs/tuesday",
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) != 2 {
				return errors.New("give two run folders, as in: holdfast lab compare holdfast-runs/monday holdfast-runs/tuesday")
			}
			return nil
		},
		RunE: func(_ *cobra.Command, args []string) error {
			var runs [2]*result.Run
			for i, dir := range args {
				run, err := result.Read(dir)
				if err != nil {
					return err
				}
				runs[i] = run
			}
			c := lab.Compare(runs[0], runs[1])
			if asJSON {
				return command.InfraError(json.NewEncoder(env.Stdout).Encode(c))
			}
			if len(c.Ratios)+len(c.Faults) == 0 {
				if runs[0].Simulated != runs[1].Simulated {
					return errors.New("one run is simulated and the other is real, so their figures are not comparable: read each with `holdfast lab report`")
				}
				return fmt.Errorf("%s and %s have no comparable experiments in common", args[0], args[1])
			}
			return command.InfraError(printCompared(env, c))
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

func printCompared(env command.Env, c lab.Compared) error {
	if err := printFaults(env, c.Faults); err != nil {
		return err
	}
	if err := printRatios(env, c.Ratios); err != nil {
		return err
	}
	for _, s := range []struct {
		title string
		items []string
	}{
		{"Differences in the environment:", c.Differs},
		{"Only in the first:", c.OnlyA}, {"Only in the second:", c.OnlyB},
	} {
		if len(s.items) > 0 {
			fmt.Fprintf(env.Stdout, "%s\n  %s\n\n", s.title, strings.Join(s.items, "\n  "))
		}
	}
	return nil
}

// printFaults prints what faults came to, the first run before the second.
func printFaults(env command.Env, faults []lab.FaultPair) error {
	if len(faults) == 0 {
		return nil
	}
	w := tabwriter.NewWriter(env.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "faults: first run, second run\tchecked\tbroken\tnever recovered\tlost writes")
	for _, f := range faults {
		fmt.Fprintf(w, "%s\t%d of %d, %d of %d\t%d, %d\t%d, %d\t%.0f, %.0f\n", f.Group, f.A.Judged, f.A.Cells, f.B.Judged, f.B.Cells,
			f.A.Broken, f.B.Broken, f.A.Stopped, f.B.Stopped, f.A.Lost, f.B.Lost)
	}
	fmt.Fprintln(w)
	return w.Flush()
}

func printRatios(env command.Env, ratios []lab.Ratio) error {
	if len(ratios) == 0 {
		return nil
	}
	w := tabwriter.NewWriter(env.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "group\tmetric\tfirst\tsecond\tratio\tinterval\treading")
	for _, r := range ratios {
		interval := "–"
		if r.Hi > 0 {
			interval = fmt.Sprintf("%.2f–%.2f", r.Lo, r.Hi)
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%.2f\t%s\t%s\n", r.Group, r.Metric, result.Figure(r.A), result.Figure(r.B), r.Ratio, interval, r.Reading)
	}
	fmt.Fprintln(w)
	return w.Flush()
}
