package cli

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/measure"
)

func newMeasureCmd(env Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "measure",
		Short: "Measure storage latency",
		Args:  cobra.NoArgs,
		RunE:  func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(newMeasureDiskCmd(env))
	return cmd
}

func newMeasureDiskCmd(env Env) *cobra.Command {
	var (
		asJSON, verbose bool
		perStep         time.Duration
		only            string
	)
	cmd := &cobra.Command{
		Use:   "disk PATH",
		Short: "Measure the flush latency of a disk",
		Long: `Measure how long it takes to write 8 KiB and flush it to disk, as every commit must.

The command runs 24 tests: four write patterns (` + strings.Join(measure.Patterns(), ", ") + `)
with three sync calls (` + strings.Join(measure.Calls(), ", ") + `), buffered and with O_DIRECT. It takes about
30 seconds, needs 64 MiB in the directory PATH, and removes its files afterwards.`,
		Example: `  holdfast measure disk /var/lib/postgresql
  holdfast measure disk . --only zero-filled/fdatasync --for 10s
  holdfast measure disk /mnt/volume --json > volume.json`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) != 1 {
				return errors.New("give one directory on the disk to be measured, as in: holdfast measure disk /var/lib/postgresql")
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			steps, err := measure.Select(only)
			if err != nil {
				return withCode(exitUsage, fmt.Errorf("--only: %w", err))
			}
			if perStep < 10*time.Millisecond || perStep > time.Hour {
				return withCode(exitUsage, fmt.Errorf("--for %v: use a duration from 10ms to 1h", perStep))
			}
			p := newStepProgress(env.Stderr, perStep)
			p.silent = asJSON && !p.terminal // a program that takes both streams as one still finds JSON
			rep, err := measure.Disk(cmd.Context(), args[0], time.Now(), measure.Options{For: perStep, Steps: steps, Progress: p.step})
			p.end()
			if err != nil {
				return measureError(err)
			}
			if asJSON {
				enc := json.NewEncoder(env.Stdout)
				enc.SetIndent("", "  ")
				return infraError(enc.Encode(rep))
			}
			return infraError(printDiskReport(env.Stdout, rep, verbose))
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	cmd.Flags().BoolVarP(&verbose, "verbose", "v", false, "print every test and the published reference figures")
	cmd.Flags().DurationVar(&perStep, "for", time.Second, "duration of each test; 1s or more also detects throttling")
	cmd.Flags().StringVar(&only, "only", "", "run only PATTERN[/CALL[/buffered|direct]] (comma-separated; * matches any)")
	return cmd
}

// measureError gives an error of the ladder its exit code: what the user can
// put right by another PATH is usage, the rest the machine's failure.
func measureError(err error) error {
	if errors.Is(err, measure.ErrPath) {
		return withCode(exitUsage, err)
	}
	return infraError(err)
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

func newStepProgress(w io.Writer, perStep time.Duration) *stepProgress {
	return &stepProgress{w: w, perStep: perStep, terminal: isTerminal(w)}
}

func (p *stepProgress) step(done, total int, s measure.Step) {
	if p.silent || time.Duration(total)*p.perStep <= 2*time.Second {
		return
	}
	left := (time.Duration(total-done) * p.perStep).Round(time.Second)
	line := fmt.Sprintf("measuring %d of %d: %s (about %v left)", done+1, total, s, left)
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
