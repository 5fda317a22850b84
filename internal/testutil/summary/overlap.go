package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/procfs"
)

// This file runs each test in a process of its own, and starts the next one when a CPU is idle. Tests
// that only wait then overlap, and those that compute do not starve each other's servers.

const (
	// admitPeriod is the time between two starts, in which a new test begins to use the CPUs.
	admitPeriod = 2 * time.Second
	// minIdleCPUs must have been idle during that period.
	minIdleCPUs = 0.5
)

// job is one top-level test, or some of its subtests.
type job struct {
	pkg, name string
	ids       []string
}

func jobsOf(guards []guard) (jobs []job) {
	for _, g := range guards {
		for _, id := range g.tests {
			pkg, name := splitID(id)
			name, _, _ = strings.Cut(name, "/")
			i := slices.IndexFunc(jobs, func(j job) bool { return j.pkg == pkg && j.name == name })
			if i < 0 {
				i, jobs = len(jobs), append(jobs, job{pkg: pkg, name: name})
			}
			jobs[i].ids = append(jobs[i].ids, id)
		}
	}
	return jobs
}

func (j job) id() string { return j.pkg + "." + j.name }

func (j job) program(dir string) string {
	return filepath.Join(dir, strings.ReplaceAll(j.pkg, "/", "-")+".test")
}

// endedJob has a job's events, as go test -json prints them.
type endedJob struct {
	job
	events []byte
	err    error
}

func (j job) run(ctx context.Context, dir string, parallel int) endedJob {
	cmd := goCommand(ctx, "tool", "test2json", "-t", "-p", j.pkg, j.program(dir), "-test.v=test2json", "-test.paniconexit0",
		"-test.timeout=30m", "-test.parallel="+strconv.Itoa(parallel), "-test.run="+runPattern(j.ids))
	cmd.Dir = packageDir(j.pkg)
	events, err := cmd.CombinedOutput()
	return endedJob{j, events, err}
}

// buildPrograms compiles the jobs' packages into dir.
func buildPrograms(ctx context.Context, jobs []job, flags []string, dir string) error {
	for _, j := range jobs {
		if _, err := os.Stat(j.program(dir)); err == nil {
			continue
		}
		out, err := goCommand(ctx, slices.Concat([]string{"test", "-c", "-o", j.program(dir)}, flags, []string{packageDir(j.pkg)})...).CombinedOutput()
		if err != nil {
			return fmt.Errorf("build the tests of %s: %w\n%s", j.pkg, err, out)
		}
	}
	return nil
}

// idleSeconds returns the time that the CPUs have been idle. Without it, the tests run one at a time.
func idleSeconds() float64 {
	fs, err := procfs.NewDefaultFS()
	if err != nil {
		return 0
	}
	stat, _ := fs.Stat()
	return stat.CPUTotal.Idle + stat.CPUTotal.Iowait
}

// overlap runs the part's guards, and adds each test to r when it has ended.
func (p part) overlap(ctx context.Context, flags []string, r *results, log io.Writer) error {
	dir, err := os.MkdirTemp("/var/tmp", "holdfast-programs-") // the lab's hosts have a /tmp of their own
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)                      //nolint:errcheck // it is temporary
	if err := os.Chmod(dir, 0o755); err != nil { // some tests start themselves as another user
		return err
	}
	waiting := jobsOf(p.guards)
	if err := buildPrograms(ctx, waiting, flags, dir); err != nil {
		return err
	}
	running, ended := map[string]bool{}, make(chan endedJob)
	startNext := func() {
		j := waiting[0]
		waiting, running[j.id()] = waiting[1:], true
		go func() { ended <- j.run(ctx, dir, p.parallel) }()
	}
	began, idle := time.Now(), idleSeconds()
	for admit, progress := time.Tick(admitPeriod), time.Tick(progressPeriod); len(waiting)+len(running) > 0; {
		if len(running) == 0 {
			startNext()
		}
		select {
		case <-admit:
			before := idle
			idle = idleSeconds()
			hasRoom := idle-before >= minIdleCPUs*admitPeriod.Seconds() && len(running) < p.perCPU*runtime.NumCPU()
			if hasRoom && len(waiting) > 0 {
				startNext()
			}
		case <-progress:
			fmt.Fprintf(r.out, "%s; %d to start, running %s\n", r.progress(time.Since(began)), len(waiting), strings.Join(slices.Sorted(maps.Keys(running)), " "))
		case e := <-ended:
			delete(running, e.id())
			r.addJob(e)
			_, _ = log.Write(e.events) // the verdict does not depend on the log
		}
		if ctx.Err() != nil {
			waiting = nil
		}
	}
	return nil
}

func (r *results) addJob(e endedJob) {
	before := r.problems()
	r.unit = e.id()
	for line := range bytes.Lines(e.events) {
		r.addLine(line)
	}
	r.finish()
	r.unit = ""
	if e.err != nil && r.problems() == before {
		r.errors = append(r.errors, e.id()+": "+e.err.Error())
	}
}
