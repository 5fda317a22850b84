package sqlite

import (
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// startExec runs the fleet's application through `sqlite exec`. wait returns its exit code and output.
func (f *fleet) startExec(h *host) (wait func() (int, string)) {
	var out strings.Builder
	cmd := h.command(f.Context(), "exec", f.path(h), "--", "sh", "-c", "exec "+f.application(h))
	cmd.Stdout, cmd.Stderr, cmd.WaitDelay = &out, &out, time.Second
	f.check(cmd.Start())
	ended := sync.OnceValue(cmd.Wait)
	f.Cleanup(func() { _ = ended() })
	return func() (int, string) {
		defer time.AfterFunc(patience, func() { _ = cmd.Process.Kill() }).Stop()
		_ = ended()
		return cmd.ProcessState.ExitCode(), out.String()
	}
}

// idle makes the fleet's application one that commits nothing.
func (f *fleet) idle() *fleet {
	f.command = func(*host) string { return "exec sleep 1000" }
	return f
}

func TestExecRunsOnlyOnThePrimary(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet("app.db").idle()
	hosts := f.start(2)
	a, b := hosts[0], hosts[1]
	a.run(0, "a b", "exec", a.db, "--", "echo", "a b")
	a.run(7, "complaint", "exec", a.db, "--", "sh", "-c", "echo complaint >&2; exit 7")
	a.run(137, "", "exec", a.db, "--", "sh", "-c", "kill -KILL $$")
	a.run(1, "no-such-program", "exec", a.db, "--", "./no-such-program")
	a.run(1, "two dashes", "exec", a.db, "true")
	a.run(4, "no `holdfast sqlite` process", "exec", f.host().db, "--", "true")

	skips := func(h *host) {
		t.Helper()
		marker := filepath.Join(t.TempDir(), "ran")
		if code, stdout, stderr := h.try("exec", h.db, "--", "touch", marker); code != 0 || stdout+stderr != "" || present(marker) {
			t.Errorf("exit %d, ran %t: %s%s", code, present(marker), stdout, stderr)
		}
	}
	skips(b)
	a.stop()
	b.run(0, "promoted", "exec", b.db, "--", "echo", "promoted") // it waits for the handover
	a.run(4, "holdfast is not running", "exec", a.db, "--", "true")
}

// The standby still has a fresh heartbeat of the dead primary.
func TestExecWaitsThroughAFailover(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet("app.db")
	hosts := f.start(3)
	for _, h := range hosts[1:] {
		if code, stdout, stderr := h.try("exec", h.db, "--", "echo", "ran"); code != 0 || stdout+stderr != "" {
			t.Errorf("beside a primary: exit %d: %s%s", code, stdout, stderr)
		}
	}
	f.dieInSilence(hosts[0])
	outputs := make(chan string)
	for _, h := range hosts[1:] {
		go func() {
			code, stdout, stderr := h.try("exec", h.db, "--", "echo", "ran")
			outputs <- fmt.Sprint(code, stdout, stderr)
		}()
	}
	if got := []string{<-outputs, <-outputs}; !slices.Contains(got, "0ran\n") || !slices.Contains(got, "0") {
		t.Errorf("one host should run the job, and one skip it: %q", got)
	}
}

func TestExecLosesNothing(t *testing.T) {
	for name, leave := range map[string]func(f *fleet, a, b *host){
		"power cut": func(f *fleet, a, _ *host) { f.dieInSilence(a) },
		"partition": func(_ *fleet, a, _ *host) { a.isolate() },
		"handover":  func(f *fleet, _, b *host) { f.handOver(b) },
		"stop":      func(_ *fleet, a, _ *host) { a.stop() },
	} {
		t.Run(name, func(t *testing.T) {
			if name != "power cut" {
				testenv.SkipUnlessLong(t)
			}
			f := onS3(t, s3test.Start).fleet(fourFiles[:2]...).loaded("NORMAL").idle()
			for range 2 {
				h := f.add()
				if len(f.hosts) == 1 {
					h.insert("a").beside(f.files[1]).insert("a")
				}
				f.launch(h).healthy()
			}
			f.ready()
			a, b := f.hosts[0], f.hosts[1]
			wait := f.startExec(a)
			f.commitsMore(20)
			leave(f, a, b)
			f.primary(a)
			if name == "partition" { // the command is held until its host learns of the failover
				a.wire.repair()
				a.reconnect()
			}
			if code, out := wait(); code != 4 || !strings.Contains(out, "no longer the primary") {
				t.Errorf("exit %d: %s", code, out)
			}
			f.holds(b, f.commits())
			b.isIntact()
		})
	}
}

// startExecJob starts a cron job that commits once to each database through `sqlite exec`.
func (f *fleet) startExecJob(h *host, ledger string) foreignWriter {
	args := []string{"exec", f.path(h), "--", f.self, "foreign", execJob, h.address, ledger}
	for _, name := range f.files {
		args = append(args, h.beside(name).db)
	}
	stop := make(chan struct{})
	var runs sync.WaitGroup
	runs.Go(func() {
		for {
			runUntilStopped(h.command(f.Context(), args...), stop) // the ledger has its outcome
			select {
			case <-stop:
				return
			case <-time.After(4 * writerPause):
			}
		}
	})
	end := sync.OnceFunc(func() { close(stop); runs.Wait() })
	f.Cleanup(end)
	return foreignWriter{end: end, kill: end}
}

// runUntilStopped runs a command of `sqlite exec`. If that still waits for a primary when stop is closed, it ends the wait.
func runUntilStopped(cmd *exec.Cmd, stop <-chan struct{}) {
	out, err := cmd.StdoutPipe()
	if err != nil || cmd.Start() != nil {
		return
	}
	began := make(chan struct{})
	go func() {
		_, _ = out.Read(make([]byte, 1)) // the job prints before it commits
		close(began)
	}()
	select {
	case <-began:
	case <-stop:
		select {
		case <-began:
		case <-time.After(time.Second):
			_ = cmd.Process.Signal(syscall.SIGTERM)
		}
	}
	_ = cmd.Wait()
}

// A standby of `follow` learns from the bucket that the primary lives.
func TestExecOnAFollower(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	a := s.host().insert("a").replicate().healthy()
	b := s.host().follow().healthy()
	b.run(0, "", "exec", b.db, "--", "false")
	a.run(1, "", "exec", a.db, "--", "false")
}
