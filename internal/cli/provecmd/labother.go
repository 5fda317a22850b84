package provecmd

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/lab"
	"github.com/holdfast-db/holdfast/internal/lab/catalog"
	"github.com/holdfast-db/holdfast/internal/lab/disk"
	"github.com/holdfast-db/holdfast/internal/lab/report"
	"github.com/holdfast-db/holdfast/internal/lab/result"
)

func oneRunFolder(_ *cobra.Command, args []string) error {
	if len(args) != 1 {
		return errors.New("give one run folder, as in: holdfast lab report holdfast-runs/demo")
	}
	return nil
}

func newLabRecheckCmd(env command.Env) *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use:   "recheck DIR",
		Short: "Verify a run's verdicts against its saved histories",
		Long: "Recompute each cell's verdict from its write history and surviving rows, and compare it\n" +
			"with run.json. No file is changed.",
		Example: "  holdfast lab recheck holdfast-runs/demo",
		Args:    oneRunFolder,
		RunE: func(cmd *cobra.Command, args []string) error {
			run, err := result.Read(args[0])
			if err != nil {
				return err
			}
			again, err := lab.Recheck(cmd.Context(), args[0], run, lab.BuildFacts(env.Version))
			if err != nil {
				return command.InfraError(err)
			}
			if asJSON {
				err = json.NewEncoder(env.Stdout).Encode(again)
			} else {
				err = printRecheck(env, again)
			}
			if err != nil {
				return command.InfraError(err)
			}
			return recheckError(run, again)
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

func printRecheck(env command.Env, again []lab.Rechecked) error {
	w := tabwriter.NewWriter(env.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "cell\thistory\tthen\tnow\tacked\tlost\t")
	for _, r := range again {
		note, acked, lost := r.Note, "–", "–"
		switch {
		case r.Damaged != "":
			note = "DAMAGED: " + r.Damaged
		case r.Differs != "":
			note = "DIFFERS: " + r.Differs
		}
		if r.Metrics != nil {
			acked, lost = fmt.Sprintf("%.0f", r.Metrics["acked"]), fmt.Sprintf("%.0f", r.Metrics["lost"])
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n", r.Cell, cmp.Or(r.History, "–"), cmp.Or(r.Then, "–"), cmp.Or(r.Now, "–"), acked, lost, note)
	}
	if err := w.Flush(); err != nil {
		return err
	}
	_, err := fmt.Fprintf(env.Stdout, "%s rechecked\n", result.NumCells(histories(again)))
	return err
}

// recheckError is the exit of a recheck: evidence that cannot be read, or that
// says something else than before, leaves the verdict unknown.
func recheckError(run *result.Run, again []lab.Rechecked) error {
	var bad []string
	for _, r := range again {
		if said := cmp.Or(r.Damaged, r.Differs); said != "" {
			bad = append(bad, cmp.Or(r.History, r.Cell)+": "+said)
		}
	}
	switch {
	case len(bad) == 1:
		return command.InfraError(errors.New(bad[0]))
	case len(bad) > 1:
		return command.InfraError(fmt.Errorf("%s (and %d more)", bad[0], len(bad)-1))
	case histories(again) == 0:
		return command.InfraError(errors.New("this run has no histories to recheck"))
	}
	return verdictError(run)
}

// histories counts what was judged from a history.
func histories(again []lab.Rechecked) int {
	n := 0
	for _, r := range again {
		if r.History != "" {
			n++
		}
	}
	return n
}

func newLabListCmd(env command.Env) *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use:     "list [DIR]",
		Short:   "List studies, places, setups, experiments, disks, and the runs in DIR",
		Example: "  holdfast lab list\n  holdfast lab list /srv/runs --json",
		Args:    command.WantArgs(0, 1),
		RunE: func(_ *cobra.Command, args []string) error {
			dir := "holdfast-runs"
			if len(args) == 1 {
				dir = args[0]
				if s, err := os.Stat(dir); err != nil {
					return fmt.Errorf("list runs: %w", err)
				} else if !s.IsDir() {
					return fmt.Errorf("list runs: %s is not a directory", dir)
				}
			}
			l := labList(dir)
			if asJSON {
				return command.InfraError(json.NewEncoder(env.Stdout).Encode(l))
			}
			w := tabwriter.NewWriter(env.Stdout, 0, 0, 2, ' ', 0)
			for _, s := range []struct {
				title string
				items []listed
			}{{"Studies", l.Studies}, {"Places", l.Places}, {"Setups", l.Setups}, {"Experiments", l.Experiments}, {"Disks", l.Disks}, {"Runs in " + dir, l.Runs}} {
				if len(s.items) == 0 {
					continue
				}
				fmt.Fprintf(w, "%s\n", s.title)
				for _, i := range s.items {
					if i.Unverified != "" {
						i.About += " (unverified: " + i.Unverified + ")"
					}
					fmt.Fprintf(w, "  %s\t%s\n", i.Name, i.About)
				}
			}
			if len(l.Runs) == 0 {
				fmt.Fprintf(w, "No runs in %s (to look elsewhere: holdfast lab list DIR)\n", dir)
			}
			return command.InfraError(w.Flush())
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}

type listed struct {
	Name       string `json:"name"`
	About      string `json:"about"`
	Unverified string `json:"unverified,omitempty"`
}

type LabLists struct {
	Studies     []listed `json:"studies"`
	Places      []listed `json:"places"`
	Setups      []listed `json:"setups"`
	Experiments []listed `json:"experiments"`
	Disks       []listed `json:"disks"`
	Runs        []listed `json:"runs,omitempty"`
}

func labList(dir string) LabLists {
	var l LabLists
	for _, n := range lab.Builtins() {
		if s, err := lab.LoadStudy(n); err == nil {
			l.Studies = append(l.Studies, listed{Name: n, About: s.About})
		}
	}
	for _, k := range catalog.Setups() {
		l.Setups = append(l.Setups, listed{Name: k.Name, About: k.About, Unverified: k.Unverified})
	}
	for _, k := range catalog.Places() {
		l.Places = append(l.Places, listed{Name: k.Name, About: k.About, Unverified: k.Unverified})
	}
	for _, e := range catalog.Experiments() {
		l.Experiments = append(l.Experiments, listed{Name: e.Name(), About: e.About()})
	}
	for _, d := range disk.NamedDisks() {
		l.Disks = append(l.Disks, listed{Name: d.Name, About: d.About})
	}
	runs, _ := filepath.Glob(filepath.Join(dir, "*", "run.json"))
	if _, err := os.Stat(filepath.Join(dir, "run.json")); err == nil { // a run itself
		runs = append(runs, filepath.Join(dir, "run.json"))
	}
	for _, r := range runs {
		dir := filepath.Dir(r)
		run, err := result.Read(dir)
		if err != nil {
			l.Runs = append(l.Runs, listed{Name: dir, About: "unreadable: " + err.Error()})
			continue
		}
		l.Runs = append(l.Runs, listed{Name: dir, About: fmt.Sprintf("%s, %s, %s, %s", run.Study, run.Started, result.NumCells(result.Planned(run)), state(run))})
	}
	return l
}

func state(run *result.Run) string {
	if run.Finished == "" {
		return "not finished, so far " + result.Worst(run)
	}
	return result.Worst(run)
}

// verdictError turns a run's verdict into an exit code.
func verdictError(run *result.Run) error {
	switch result.Exit(run) {
	case result.Held:
		return nil
	case result.Broken:
		return command.WithCode(command.ExitBroken, errors.New("a promise was broken"))
	default:
		return command.InfraError(errors.New("at least one cell has no verdict: " + firstUnknown(run)))
	}
}

func firstUnknown(run *result.Run) string {
	for _, c := range run.Cells {
		if c.Verdict == result.Unknown || c.Verdict == result.Invalid {
			return fmt.Sprintf("%s, %s: %s", result.On(c.Setup, c.Params), c.Experiment, c.Why)
		}
	}
	if len(run.Skipped) > 0 {
		return strings.TrimSpace(run.Skipped[0].Cell + " was skipped: " + run.Skipped[0].Why)
	}
	if _, missed := result.Selftest(run); run.ChecksControls() && len(missed) > 0 {
		return "the negative control " + missed[0] + " lost no writes"
	}
	return "the run has no cells"
}

func textOptions(env command.Env) report.TextOptions {
	return report.TextOptions{Width: 100, Color: command.IsTerminal(env.Stdout) && env.Getenv("NO_COLOR") == "" && env.Getenv("TERM") != "dumb"}
}

// stateDir is where a user's programs keep what outlives a run.
func stateDir(env command.Env) string {
	if d := env.Getenv("XDG_STATE_HOME"); d != "" {
		return filepath.Join(d, "holdfast")
	}
	if home, err := os.UserHomeDir(); err == nil {
		return filepath.Join(home, ".local", "state", "holdfast")
	}
	return ""
}
