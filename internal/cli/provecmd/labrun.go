package provecmd

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab"
	"github.com/holdfast-db/holdfast/internal/lab/report"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/text/shellword"
)

type labRunFlags struct {
	out     string
	seed    string
	repeat  int
	place   string
	asJSON  bool
	dryRun  bool
	yes     bool
	maxCost float64

	placeFlags map[string]string // the values of the place's own flags
}

// addShared adds the flags of both `lab run` and `lab resume`.
func (f *labRunFlags) addShared(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&f.asJSON, "json", false, "print run.json instead of the report")
	cmd.Flags().BoolVar(&f.dryRun, "dry-run", false, "check the place and print the duration, resources and price; change nothing")
	cmd.Flags().BoolVar(&f.yes, "yes", false, "do not ask before renting servers")
	cmd.Flags().Float64Var(&f.maxCost, "max-cost", 0, "refuse or stop a run that would cost more than this `amount`, in the provider's currency")
	addPlaceFlags(cmd)
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		if cmd.Flags().Changed("max-cost") && (f.maxCost <= 0 || math.IsNaN(f.maxCost)) {
			return fmt.Errorf("--max-cost %g: give an amount above 0, such as 1.50", f.maxCost)
		}
		return nil
	}
}

func newLabRunCmd(env command.Env) *cobra.Command {
	var f labRunFlags
	cmd := &cobra.Command{
		Use:   "run [STUDY]",
		Short: "Run a built-in study or a YAML file (default: quick)",
		Example: "  holdfast lab run                      # quick: under five minutes\n" +
			"  holdfast lab run power-off --out runs/power-off\n" +
			"  holdfast lab run mine.yaml --seed 7 --repeat 3\n" +
			"  holdfast lab run storage-bound --place disks --local-dir /var/tmp --volume-dir /mnt/volume\n" +
			"  holdfast lab run published-postgres --place hetzner --max-cost 1\n" +
			"  holdfast lab run published-postgres --place hosts.yaml",
		Args:              command.WantArgs(0, 1),
		ValidArgsFunction: completeStudies,
		RunE: func(cmd *cobra.Command, args []string) error {
			name := "quick"
			if len(args) == 1 {
				name = args[0]
			}
			return labRun(cmd, env, name, f)
		},
	}
	cmd.Flags().StringVar(&f.out, "out", "", "`folder` for the results; never overwritten (default holdfast-runs/STUDY-TIME)")
	cmd.Flags().StringVar(&f.seed, "seed", "", "random seed for cell order, latencies and crashes (default: random)")
	cmd.Flags().IntVar(&f.repeat, "repeat", 0, "override the number of repetitions of every experiment")
	cmd.Flags().StringVar(&f.place, "place", "", "run at this `place`, or at the one that a YAML file describes (default: the study's)")
	f.addShared(cmd)
	return cmd
}

func completeStudies(*cobra.Command, []string, string) ([]string, cobra.ShellCompDirective) {
	return lab.Builtins(), cobra.ShellCompDirectiveDefault
}

func labRun(cmd *cobra.Command, env command.Env, name string, f labRunFlags) error {
	study, err := lab.LoadStudy(name)
	if err != nil {
		return err
	}
	if cmd.Flags().Changed("place") {
		if study, err = atPlace(study, f.place); err != nil {
			return err
		}
	}
	if cmd.Flags().Changed("repeat") && (f.repeat < 1 || f.repeat > config.MaxRepeat) {
		return fmt.Errorf("--repeat %d: must be at least 1 and at most %d", f.repeat, config.MaxRepeat)
	}
	for i := range study.Experiments {
		if f.repeat > 0 {
			study.Experiments[i].Repeat = f.repeat
		}
	}
	seed := rand.Uint64() >> 32
	if f.seed != "" {
		if seed, err = strconv.ParseUint(f.seed, 10, 64); err != nil {
			return fmt.Errorf("--seed %q: want a non-negative integer", f.seed)
		}
	}
	started := time.Now()
	if f.out == "" && !cmd.Flags().Changed("out") {
		f.out = filepath.Join("holdfast-runs", study.Name+"-"+started.UTC().Format("20060102-150405"))
	}
	if study.Cumulative {
		if err := lab.Vacant(f.out); errors.Is(err, lab.ErrHoldsRun) {
			return addToRun(cmd, env, study, f)
		}
	}
	if err := command.CheckDir("--out", f.out); err != nil {
		return err
	}
	if err := lab.Vacant(f.out); errors.Is(err, lab.ErrHoldsRun) {
		return command.WithCode(command.ExitRefused, err)
	} else if err != nil {
		return err
	}
	if f.placeFlags, err = placeFlags(cmd, study, nil); err != nil {
		return err
	}
	p := command.NewProgress(env.Stderr)
	runner, err := newRunner(env, study, seed, f, p)
	if err != nil {
		return err
	}
	runner.Command = labCommand(name, seed, f)
	return runToEnd(cmd, env, runner, f, p)
}

func runToEnd(cmd *cobra.Command, env command.Env, runner *lab.Runner, f labRunFlags, p *command.Progress) error {
	if err := approveRun(cmd.Context(), env, runner, f); err != nil || f.dryRun {
		return err
	}
	if runner.Resume == nil {
		if err := lab.Create(f.out); errors.Is(err, lab.ErrHoldsRun) {
			return command.WithCode(command.ExitRefused, err)
		} else if err != nil {
			return command.InfraError(err)
		}
	}
	unlock, err := lab.Lock(runner.Out)
	if err != nil {
		return command.WithCode(command.ExitRefused, err)
	}
	defer unlock()
	if runner.Resume != nil { // it may have been finished while nobody held the lock
		if runner.Resume, _, err = lab.Interrupted(runner.Out); err != nil {
			return err
		}
	} else if err := lab.Vacant(runner.Out); err != nil {
		return command.WithCode(command.ExitRefused, err)
	}
	if err := lab.SaveFlags(runner.Out, f.placeFlags); err != nil {
		return command.InfraError(err)
	}
	stop := p.KeepAlive(command.LongestSilence)
	run, err := runner.Run(cmd.Context())
	stop()
	p.Done()
	return finishRun(cmd, env, runner.Plan.Study, runner.Out, run, err, f)
}

func newLabResumeCmd(env command.Env) *cobra.Command {
	var f labRunFlags
	cmd := &cobra.Command{
		Use:   "resume DIR",
		Short: "Resume an interrupted run",
		Long: "Run the unfinished cells of a run in their original order, and retry cells in which the lab\n" +
			"itself failed, or that lacked time or a program. Existing verdicts are kept. Use the same\n" +
			"holdfast binary and the same versions of the databases that started the run.",
		Example: "  holdfast lab resume holdfast-runs/power-off-20260101-120000",
		Args:    oneRunFolder,
		RunE: func(cmd *cobra.Command, args []string) error {
			f.out = args[0]
			run, study, err := lab.Interrupted(f.out)
			if err != nil {
				return err
			}
			return goOn(cmd, env, run, study, f)
		},
	}
	f.addShared(cmd)
	return cmd
}

// addToRun makes an earlier run of a cumulative study longer. Its seed stays: it
// decides the order of the cells that are there.
func addToRun(cmd *cobra.Command, env command.Env, study *config.Study, f labRunFlags) error {
	if f.dryRun {
		return fmt.Errorf("--dry-run cannot preview an addition to the run in %s: omit --out", f.out)
	}
	if f.seed != "" {
		return command.WithCode(command.ExitRefused, fmt.Errorf("cannot change the seed of the existing run in %s: omit --seed", f.out))
	}
	unlock, err := lab.Lock(f.out)
	if err != nil {
		return command.WithCode(command.ExitRefused, err)
	}
	run, study, err := lab.Extend(f.out, study, lab.BuildFacts(env.Version))
	unlock()
	if errors.Is(err, lab.ErrHoldsRun) || errors.Is(err, lab.ErrEdited) {
		return command.WithCode(command.ExitRefused, err)
	} else if err != nil {
		return err
	}
	return goOn(cmd, env, run, study, f)
}

// goOn runs what a run has not got yet.
func goOn(cmd *cobra.Command, env command.Env, run *result.Run, study *config.Study, f labRunFlags) error {
	if err := lab.SameBuild(run, lab.BuildFacts(env.Version)); err != nil {
		return err
	}
	saved, err := lab.SavedFlags(f.out)
	if err != nil {
		return err
	}
	if f.placeFlags, err = placeFlags(cmd, study, saved); err != nil {
		return err
	}
	p := command.NewProgress(env.Stderr)
	runner, err := newRunner(env, study, run.Seed, f, p)
	if err != nil {
		return err
	}
	runner.Resume = run
	fmt.Fprintf(env.Stderr, "resuming study %s after %s\n", study.Name, result.NumCells(result.Planned(run)))
	return runToEnd(cmd, env, runner, f, p)
}

// labCommand is the command that repeats the run.
func labCommand(name string, seed uint64, f labRunFlags) string {
	c := fmt.Sprintf("holdfast lab run %s --seed %d", shellword.Join(name), seed)
	if f.repeat > 0 {
		c += fmt.Sprintf(" --repeat %d", f.repeat)
	}
	if f.place != "" {
		c += " --place " + shellword.Join(f.place)
	}
	if f.place == "disks" { // it has no defaults
		c += f.placeArgs()
	}
	return c
}

// placeArgs returns the place's flags as they are typed, each after a space.
func (f *labRunFlags) placeArgs() (args string) {
	for _, name := range slices.Sorted(maps.Keys(f.placeFlags)) {
		args += " --" + name + " " + shellword.Join(f.placeFlags[name])
	}
	return args
}

// finishRun writes the reports and turns verdicts into an exit code. What was
// judged is told and counts whatever failed beside it: a broken promise is not
// hidden by hosts that could not be released.
func finishRun(cmd *cobra.Command, env command.Env, study *config.Study, out string, run *result.Run, err error, f labRunFlags) error {
	if run != nil && len(run.Cells) > 0 {
		lab.Conclude(run)
		if werr := writeReport(out, run); werr != nil && err == nil {
			err = command.InfraError(werr)
		}
	}
	if errors.Is(err, lab.ErrNotClosed) {
		err = fmt.Errorf("%w; remove what is left with `holdfast lab clean --place %s%s`", err, shellword.Join(filepath.Join(f.out, lab.StudyFile)), f.placeArgs())
	} else if errors.Is(err, lab.ErrMaxCost) && result.Exit(run) != result.Broken {
		return command.WithCode(command.ExitRefused, fmt.Errorf("%w; finished cells are in %[2]s; continue with `holdfast lab resume %[2]s`", err, f.out))
	}
	switch {
	case err != nil && cmd.Context().Err() != nil && (run == nil || errors.Is(err, lab.ErrNotClosed)):
		return command.WithCode(command.ExitInterrupted, fmt.Errorf("interrupted: %w", err))
	case err != nil && cmd.Context().Err() != nil:
		return command.WithCode(command.ExitInterrupted, fmt.Errorf("interrupted and cleaned up; finished cells are in %[1]s; continue with `holdfast lab resume %[1]s`", f.out))
	case err != nil && (run == nil || len(run.Cells) == 0):
		return command.InfraError(err)
	}
	failed := errors.Join(err, printRun(env, study, out, run, f))
	switch {
	case failed != nil && result.Exit(run) == result.Broken:
		return command.WithCode(command.ExitBroken, fmt.Errorf("%w; the lab also failed: %w", verdictError(run), failed))
	case failed != nil:
		return command.InfraError(failed)
	case study.Name == result.StudySelftest:
		return finishSelftest(env, run)
	}
	return verdictError(run)
}

// printRun prints a run that has just ended.
func printRun(env command.Env, study *config.Study, out string, run *result.Run, f labRunFlags) error {
	if err := printAnswer(env, out, run, f); err != nil {
		return err
	}
	if study.Cumulative && !f.asJSON {
		fmt.Fprintln(env.Stdout, sumOf(run))
	}
	fmt.Fprintf(env.Stderr, "full text: holdfast lab report %s\nreport: %s\n", f.out, filepath.Join(f.out, "report.html"))
	if run.Finished == "" {
		fmt.Fprintf(env.Stderr, "the run is not finished: continue with `holdfast lab resume %s`\n", f.out)
	} else if lab.LabFailed(run) {
		fmt.Fprintf(env.Stderr, "the lab itself failed in some cells: retry them with `holdfast lab resume %s`\n", f.out)
		if slices.ContainsFunc(study.Experiments, func(e config.Experiment) bool { return e.Script != "" || e.Init != "" }) {
			fmt.Fprintln(env.Stderr, "resume uses the run's copies of your scripts: if you correct a script, start a new run")
		}
	}
	return nil
}

// printAnswer prints the short report, or run.json.
func printAnswer(env command.Env, out string, run *result.Run, f labRunFlags) error {
	if f.asJSON {
		return copyFile(env.Stdout, filepath.Join(out, "run.json"))
	}
	return report.Short(env.Stdout, run, textOptions(env))
}

func copyFile(w io.Writer, name string) error {
	data, err := config.ReadFile(name)
	if err != nil {
		return err
	}
	_, err = w.Write(data)
	return err
}

func writeReport(dir string, run *result.Run) error {
	return writePage(filepath.Join(dir, "report.html"), func(w io.Writer) error { return report.HTML(w, run) })
}
