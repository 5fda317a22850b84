package sqlite

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/procfs"

	"github.com/holdfast-db/holdfast/internal/sys/priority"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// processes returns holdfast and its descendants.
func (h *host) processes() []int {
	all, err := procfs.AllProcs()
	h.check(err)
	tree := []int{h.cmd.Process.Pid}
	for i := 0; i < len(tree); i++ {
		for _, p := range all {
			if stat, err := p.Stat(); err == nil && stat.PPID == tree[i] {
				tree = append(tree, p.PID)
			}
		}
	}
	return tree
}

// As in a container, holdfast cannot raise itself. If it lowered the application instead,
// a snapshot or any job in the container would take nine tenths of its CPU.
func TestNothingIsLoweredWithoutPrivileges(t *testing.T) {
	h := onS3(t, s3test.Start).host()
	h.unprivileged = true
	h.insert("a").automatic("--exec=exec sleep 600").healthy()
	nice := map[string]int{}
	h.await("the application", func() bool {
		for _, pid := range h.processes() {
			p, _ := procfs.NewProc(pid)
			name, _ := p.Comm()
			nice[name] = priority.Of(pid).Nice
		}
		_, started := nice["sleep"]
		return started
	})
	for name, value := range nice {
		if value > priority.Of(os.Getpid()).Nice {
			t.Errorf("%s runs at nice %d", name, value)
		}
	}
}

// busyApplication starts two hosts whose application runs so many busy processes while the file trigger exists.
func busyApplication(t *testing.T, busy int, unprivileged bool) (g *group, trigger string) {
	testenv.SkipUnlessLong(t)
	g = &group{site: aloneOnS3(t, s3test.Start), log: t.TempDir() + "/commits"}
	g.check(os.WriteFile(g.log, nil, 0o600))
	trigger = t.TempDir() + "/storm"
	storm := fmt.Sprintf(`--exec=(until [ -e %s ]; do sleep 0.1; done; for i in $(seq %d); do (while [ -e %[1]s ]; do :; done) & done) & `, trigger, busy)
	for range 2 {
		h := g.host()
		h.env, h.unprivileged = append(h.env, "COMMIT_LOG="+g.log), unprivileged
		g.hosts = append(g.hosts, h.automatic(storm+strings.TrimPrefix(h.writer(), "--exec=")))
	}
	return g, trigger
}

// Without privileges, uploads may lag behind 100 busy processes in half a CPU. Nothing is restarted.
func TestBusyApplicationWithoutPrivileges(t *testing.T) {
	g, trigger := busyApplication(t, 100, true)
	primary := g.settled()
	testenv.LimitCPU(t, 500, primary.processes()...)
	onlyLags(t, g, primary, trigger)
}

// The same with 300 busy processes for each CPU, and a quota that is never reached.
func TestBusyApplicationWithoutPrivilegesOrAQuota(t *testing.T) {
	g, trigger := busyApplication(t, 300*runtime.NumCPU(), true)
	primary := g.settled()
	testenv.LimitCPU(t, 2000*runtime.NumCPU(), primary.processes()...)
	onlyLags(t, g, primary, trigger)
}

// Neither a pause nor a full CPU is a reason to lower the application for good.
func TestOrdinaryLoadLowersNothing(t *testing.T) {
	g, trigger := busyApplication(t, 8, true)
	primary := g.settled()
	testenv.LimitCPU(t, 500, primary.processes()...)
	g.check(os.WriteFile(trigger, nil, 0o600))
	for _, signal := range slices.Repeat([]os.Signal{syscall.SIGSTOP, syscall.SIGCONT}, 5) {
		g.check(primary.cmd.Process.Signal(signal))
		time.Sleep(time.Second)
	}
	for _, pid := range primary.processes() {
		if nice := priority.Of(pid).Nice; nice > priority.Of(os.Getpid()).Nice {
			t.Errorf("process %d runs at nice %d", pid, nice)
		}
	}
}

// Here holdfast gets its CPU time, and sees a Litestream that gets almost none.
func TestLitestreamThatWaitsForACPUIsLeftAlone(t *testing.T) {
	g, trigger := busyApplication(t, 300*runtime.NumCPU(), true)
	primary := g.settled()
	for _, pid := range primary.processes() {
		p, _ := procfs.NewProc(pid)
		if program, _ := p.Executable(); program != testbin.Build(t) {
			priority.Lower(pid, priority.Level{Nice: 10})
		}
	}
	testenv.LimitCPU(t, 2000*runtime.NumCPU(), primary.processes()...) // one cgroup, whose quota is never reached
	onlyLags(t, g, primary, trigger)
}

// Load is no excuse for uploads that get no answer. They are an alarm, and the standby still gets every commit.
func TestBusyHostWithStuckUploadsStays(t *testing.T) {
	g, trigger := busyApplication(t, 20*runtime.NumCPU(), true)
	primary := g.settled()
	testenv.LimitCPU(t, 2000*runtime.NumCPU(), primary.processes()...)
	g.check(os.WriteFile(trigger, nil, 0o600))
	primary.filter(func(r *http.Request) bool {
		if r.Method != http.MethodPut || !strings.HasSuffix(r.URL.Path, ".ltx") {
			return true
		}
		_, _ = io.Copy(io.Discard, r.Body)
		<-r.Context().Done()
		return false
	})
	primary.answers("/health", http.StatusServiceUnavailable, "replica_lag").logged("Litestream makes no progress")
	g.check(os.Remove(trigger))
	primary.reconnect()
	if g.settled() != primary || primary.starts() != 1 {
		t.Error("the application was moved or restarted")
	}
}

// onlyLags runs the storm of busyApplication, and requires that nothing is restarted.
func onlyLags(t *testing.T, g *group, primary *host, trigger string) {
	g.check(os.WriteFile(trigger, nil, 0o600))
	for began := time.Now(); time.Since(began) < testenv.StormLength(); time.Sleep(time.Second) {
		if strings.Contains(primary.output(), "Litestream makes no progress") {
			t.Fatalf("Litestream was restarted after %v", time.Since(began))
		}
	}
	g.check(os.Remove(trigger))
	g.settled()
	if commits := g.commits(); commits[0].pid != commits[len(commits)-1].pid {
		t.Error("the application was restarted")
	}
}

// The application starts 100 busy processes in a container with half a CPU. It must only get slow.
func TestBusyApplicationKeepsItsLease(t *testing.T) {
	g, trigger := busyApplication(t, 100, false)
	primary := g.settled()
	for _, pid := range primary.processes() { // so that a lack of memory cannot stop holdfast or its guard
		p, err := procfs.NewProc(pid)
		arguments, _ := p.CmdLine()
		if program, _ := p.Executable(); err == nil && os.Geteuid() == 0 && program == primary.cmd.Path && !slices.Contains(arguments, "litestream") {
			if status, _ := p.NewStatus(); status.VmLck == 0 {
				t.Errorf("process %d has locked no memory", pid)
			}
		}
	}
	testenv.LimitCPU(t, 500, primary.processes()...)
	g.check(os.WriteFile(trigger, nil, 0o600))
	for began, logged := time.Now(), len(primary.output()); time.Since(began) < testenv.StormLength(); time.Sleep(time.Second) {
		if text := primary.output()[logged:]; strings.Contains(text, "level=WARN") || strings.Contains(text, "level=ERROR") {
			t.Fatalf("the primary has trouble after %v", time.Since(began))
		}
	}
	g.check(os.Remove(trigger))
	g.settled()
	if commits := g.commits(); commits[0].pid != commits[len(commits)-1].pid {
		t.Error("the application was restarted")
	}
}

// Other programs keep a host with a quarter of a CPU busy. Uploads may lag, but the application must stay.
// The quota makes this depend on the kernel: Linux 7.3 can leave a raised thread in a throttled cgroup waiting for minutes.
func TestBusyHostKeepsItsLease(t *testing.T) { busyHost(t, 250, 100) }

// The same with 200 busy processes for each CPU, and a quota that is never reached.
func TestBusyHostWithoutAQuotaKeepsItsLease(t *testing.T) {
	busyHost(t, 2000*runtime.NumCPU(), 200*runtime.NumCPU())
}

func busyHost(t *testing.T, millicores, busy int) {
	testenv.SkipUnlessLong(t)
	if os.Geteuid() != 0 {
		t.Skip("needs the right to raise a priority")
	}
	g := &group{site: aloneOnS3(t, s3test.Start), log: t.TempDir() + "/commits"}
	g.check(os.WriteFile(g.log, nil, 0o600))
	for range 2 {
		h := g.host()
		h.env = append(h.env, "COMMIT_LOG="+g.log)
		g.hosts = append(g.hosts, h.automatic(h.writer()))
	}
	primary := g.settled()
	ordinary := priority.Of(os.Getpid()).Nice
	for _, h := range g.hosts {
		for _, pid := range h.processes() {
			p, _ := procfs.NewProc(pid)
			name, _ := p.Comm()
			args, _ := p.CmdLine()
			guards := pid == h.cmd.Process.Pid || slices.Contains(args, "watchdog") || slices.Contains(args, "holdfast-guard")
			if nice := priority.Of(pid).Nice; (nice < ordinary) != (guards && h == primary) {
				t.Errorf("%s %q runs at nice %d", name, args, nice)
			}
		}
	}
	procs := testenv.LimitCPU(t, millicores, primary.processes()...)
	ctx, cancel := context.WithTimeout(t.Context(), testenv.StormLength())
	defer cancel()
	var hogs sync.WaitGroup
	for range busy {
		hogs.Go(func() {
			_ = exec.CommandContext(ctx, "/bin/sh", "-c", `echo $$ > "$0"; while :; do :; done`, procs).Run()
		})
	}
	hogs.Wait()
	g.settled()
	if commits := g.commits(); commits[0].pid != commits[len(commits)-1].pid {
		t.Error("the application was restarted")
	}
}
