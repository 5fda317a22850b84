package measurecmd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/measure"
)

func newMeasureCmd(env command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:     "measure",
		Short:   "Measure disk, network, SQLite and Postgres latency",
		Example: "  holdfast measure disk /var/lib/postgresql\n  holdfast measure network 10.0.0.2:5432",
	}
	cmd.AddCommand(newMeasureDiskCmd(env), newMeasureNetworkCmd(env), newMeasureSQLiteCmd(env), newMeasurePostgresCmd(env))
	return cmd
}

func newMeasureDiskCmd(env command.Env) *cobra.Command {
	var (
		asJSON, verbose bool
		perStep         time.Duration
		only            string
	)
	cmd := &cobra.Command{
		Use:   "disk PATH...",
		Short: "Measure the flush and read latency of a disk, or compare several",
		Long: `Measure how long it takes to write 8 KiB and flush it to disk, as every commit must, and to read
a random 8 KiB page at queue depths 1 and 32.

One PATH gets 24 flush tests: four write patterns (` + strings.Join(measure.Patterns(), ", ") + `)
with three sync calls (` + strings.Join(measure.Calls(), ", ") + `), buffered and with O_DIRECT. That takes about
30 seconds. Several paths are compared on the WAL flush and the reads, in about 4 seconds each.
The command needs 64 MiB in the directory PATH, uses up to 256 MiB, and removes its files.`,
		Example: `  holdfast measure disk /var/lib/postgresql
  holdfast measure disk . --only zero-filled/fdatasync,read --for 10s
  holdfast measure disk /var/lib/postgresql /mnt/volume --json > disks.json`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) == 0 {
				return errors.New("give one directory on each disk to be measured, as in: holdfast measure disk /var/lib/postgresql")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, paths []string) error {
			if only == "" && len(paths) > 1 {
				only = "zero-filled/fdatasync/buffered,read"
			}
			options, err := diskOptions(only, perStep)
			if err != nil {
				return err
			}
			reports, err := measureDisks(cmd.Context(), paths, options, newStepProgress(env.Stderr, perStep, asJSON))
			if err != nil {
				return measureError(err)
			}
			if len(reports) == 1 {
				return command.PrintJSONOrText(env.Stdout, asJSON, reports[0], diskText(reports[0], verbose))
			}
			text := diskComparison(reports)
			if verbose {
				for _, r := range reports {
					text += "\n" + diskText(r, true)
				}
			}
			return command.PrintJSONOrText(env.Stdout, asJSON, measure.Comparison{Schema: 1, Disks: reports}, text)
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	cmd.Flags().BoolVarP(&verbose, "verbose", "v", false, "print every test and the published reference figures")
	cmd.Flags().DurationVar(&perStep, "for", time.Second, "duration of each test; 1s or more also detects throttling")
	cmd.Flags().StringVar(&only, "only", "", "run only PATTERN[/CALL[/buffered|direct]] or read (comma-separated; * matches any flush test)")
	return cmd
}

func checkTestDuration(d time.Duration) error {
	if d < 10*time.Millisecond || d > time.Hour {
		return fmt.Errorf("--for %v: use a duration from 10ms to 1h", d)
	}
	return nil
}

func diskOptions(only string, perStep time.Duration) (options measure.Options, err error) {
	names := strings.Split(only, ",")
	flushes := slices.DeleteFunc(slices.Clone(names), func(name string) bool { return strings.TrimSpace(name) == "read" })
	options = measure.Options{For: perStep, Steps: []measure.Step{}, Reads: only == "" || len(flushes) < len(names)}
	if len(flushes) > 0 {
		if options.Steps, err = measure.Select(strings.Join(flushes, ",")); err != nil {
			return options, fmt.Errorf("--only: %w; or use read", err)
		}
	}
	return options, checkTestDuration(perStep)
}

// measureDisks takes the paths in turn, because they may share a device.
func measureDisks(ctx context.Context, paths []string, options measure.Options, p *stepProgress) ([]*measure.Report, error) {
	defer p.end()
	tests := len(options.Steps)
	if options.Reads {
		tests += 2
	}
	var reports []*measure.Report
	for i, path := range paths {
		options.Progress = func(done, _ int, s measure.Step) { p.step(i*tests+done, len(paths)*tests, s.String()) }
		options.ReadProgress = func() { p.step(i*tests+len(options.Steps), len(paths)*tests, "random reads") }
		report, err := measure.Disk(ctx, path, time.Now(), options)
		if err != nil {
			return nil, err
		}
		reports = append(reports, report)
	}
	return reports, nil
}

// measureError gives an error of the ladder its exit code: what the user can
// put right by another PATH is usage, the rest the machine's failure.
func measureError(err error) error {
	if errors.Is(err, measure.ErrPath) {
		return command.WithCode(command.ExitUsage, err)
	}
	return command.InfraError(err)
}

// stepProgress is one line that is written over on a terminal, and one line
// now and then elsewhere.
type stepProgress struct {
	w        io.Writer
	perStep  time.Duration
	terminal bool
	silent   bool
	shown    bool
	plain    time.Time
}

// newStepProgress is silent for JSON outside a terminal, so that a program that
// reads both streams as one still finds JSON.
func newStepProgress(w io.Writer, perStep time.Duration, asJSON bool) *stepProgress {
	return &stepProgress{w: w, perStep: perStep, terminal: command.IsTerminal(w), silent: asJSON && !command.IsTerminal(w)}
}

func (p *stepProgress) step(done, total int, test string) {
	if p.silent || time.Duration(total)*p.perStep <= 2*time.Second {
		return
	}
	left := (time.Duration(total-done) * p.perStep).Round(time.Second)
	line := fmt.Sprintf("measuring %d of %d: %s (about %v left)", done+1, total, test, left)
	switch {
	case p.terminal:
		fmt.Fprintf(p.w, "\r\x1b[K%s", line)
		p.shown = true
	case p.plain.IsZero() || time.Since(p.plain) >= 10*time.Second:
		fmt.Fprintln(p.w, line)
		p.plain = time.Now()
	}
}

func (p *stepProgress) end() {
	if p.shown {
		fmt.Fprint(p.w, "\r\x1b[K")
	}
}
