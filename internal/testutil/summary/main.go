// Command summary runs `go test` and counts what passed, failed and was skipped, by reason.
//
//	summary [FLAG...] -- GO TEST ARGUMENTS [-- GO TEST ARGUMENTS]...
//	summary -part NAME [FLAG...] -- GO TEST FLAGS
//
// It exits with 1 if a test failed, or if one that the suite requires did not run.
package main

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const progressPeriod = 30 * time.Second

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	code := run(ctx, os.Args[1:], os.Stdout)
	stop()
	os.Exit(code)
}

func run(ctx context.Context, args []string, out io.Writer) int {
	flags := flag.NewFlagSet("summary", flag.ContinueOnError)
	suite := flags.String("suite", "", "long, vm or kubernetes: no test of this suite may be skipped")
	guarded := flags.Bool("guards", false, "require the tests that guard data, and list shared memory that is left over")
	partName := flags.String("part", "", "run and require the tests of this part of make test-all")
	optional := flags.String("optional", "", "programs that may be missing and tests that may be skipped, separated by spaces; * for all")
	races := flags.String("races", "", "fail if the race detector has written a report into this directory")
	log := flags.String("log", os.DevNull, "save the events of go test -json in this file")
	if flags.Parse(args) != nil {
		return 2
	}
	p := policy{suite: testenv.Suite(*suite), optional: strings.FieldsFunc(*optional, func(c rune) bool { return c == ' ' || c == ',' })}
	runs := splitRuns(flags.Args())
	chosen, known := parts[*partName]
	if *partName != "" {
		if !known {
			fmt.Fprintf(out, "there is no part %q; choose from: %s\n", *partName, strings.Join(slices.Sorted(maps.Keys(parts)), " "))
			return 2
		}
		runs, p.guards = chosen.runs(flags.Args()), slices.Concat(chosen.guards, chosen.alone)
	}
	events, err := os.Create(*log)
	if err != nil {
		fmt.Fprintln(out, err)
		return 2
	}
	defer events.Close()

	began, r := time.Now(), newResults(out)
	if chosen.perCPU > 0 {
		if err := chosen.overlap(ctx, flags.Args(), r, events); err != nil {
			r.errors = append(r.errors, err.Error())
		}
	}
	for _, args := range runs {
		before := r.problems()
		err := goTest(ctx, args, r, events)
		r.finish()
		if err != nil && r.problems() == before {
			r.errors = append(r.errors, "go test: "+err.Error())
		}
	}
	if ctx.Err() != nil {
		fmt.Fprintln(out, "Interrupted: the suite has no result.")
		return 130
	}
	if *races != "" {
		r.errors = append(r.errors, printRaces(out, *races)...)
	}

	if *guarded {
		p.guards = dataGuards
		for _, l := range leftovers(began) { // any Postgres on the machine may have left it, so the run does not fail
			fmt.Fprintln(r.out, "WARNING:", l.describe(r))
		}
	}
	v := p.judge(r)
	report(out, r, v, time.Since(began))
	if len(v.problems) > 0 {
		return 1
	}
	return 0
}

// splitRuns splits arguments at each "--".
func splitRuns(args []string) (runs [][]string) {
	for len(args) > 0 {
		end := slices.Index(append(slices.Clip(args), "--"), "--")
		runs, args = append(runs, args[:end]), args[min(end+1, len(args)):]
	}
	return runs
}

func goCommand(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "go", args...)
	// go test ignores an interrupt and waits for its tests, so the whole group gets it.
	// Where the kernel shares the CPUs out by session, tests that overlap then get equal parts.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGINT) }
	return cmd
}

func goTest(ctx context.Context, args []string, r *results, log io.Writer) error {
	cmd := goCommand(ctx, append([]string{"test", "-json"}, args...)...)
	pipe, err := cmd.StdoutPipe()
	if err != nil {
		return err
	}
	cmd.Stderr = cmd.Stdout
	if err := cmd.Start(); err != nil {
		return err
	}
	lines := make(chan []byte)
	go func() {
		defer close(lines)
		for reader, err := bufio.NewReader(io.TeeReader(pipe, log)), error(nil); err == nil; {
			var line []byte
			line, err = reader.ReadBytes('\n')
			lines <- line
		}
	}()
	for began, tick := time.Now(), time.Tick(progressPeriod); ; {
		select {
		case <-tick:
			fmt.Fprintln(r.out, r.progress(time.Since(began)))
		case line, open := <-lines:
			if !open {
				return cmd.Wait()
			}
			r.addLine(line)
		}
	}
}

// printRaces prints the race detector's reports. An agent's race fails no test by itself.
func printRaces(out io.Writer, dir string) (problems []string) {
	files, err := os.ReadDir(dir)
	if err != nil {
		return []string{err.Error()}
	}
	for _, f := range files {
		text, err := os.ReadFile(filepath.Join(dir, f.Name()))
		if err != nil {
			text = []byte(err.Error())
		}
		fmt.Fprintf(out, "%s:\n%s\n", f.Name(), text)
	}
	if len(files) > 0 {
		problems = append(problems, fmt.Sprintf("the race detector reported races in %d processes", len(files)))
	}
	return problems
}
