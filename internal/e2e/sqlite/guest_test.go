package sqlite

import (
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// These tests share one network namespace, so each version has a command of its own. e2e/servers has the real containers.

// nextVersion prepares another process for the files of old.
func (f *fleet) nextVersion(old *host) *host {
	h := f.add()
	f.hosts, h.db = f.hosts[:len(f.hosts)-1], old.db
	f.machines[old.address], f.machines[h.address] = old.db, old.db
	f.command = func(h *host) string { return f.application(h) + " # " + h.address }
	return h
}

// overlap starts the next version on the primary's host, and returns once it commits.
func (f *fleet) overlap(old *host) (h *host, pid int) {
	f.Helper()
	h = f.launch(f.nextVersion(old))
	h.logged("application started beside")
	pid, err := strconv.Atoi(regexp.MustCompile(`beside the other version" pid=(\d+)`).FindStringSubmatch(h.output())[1])
	f.check(err)
	f.commitsOn(h)
	return h, pid
}

// commitsOn waits for some more commits of a host's application.
func (f *fleet) commitsOn(h *host) {
	f.Helper()
	before := len(f.commits())
	f.await("commits of "+h.address, func() bool {
		return len(slices.DeleteFunc(f.commits()[before:], func(c commit) bool { return c.host != h.address })) >= 5
	})
}

// replace stops old, and requires that next takes its role with the application that it has.
func (f *fleet) replace(old, next *host) {
	f.Helper()
	old.stop()
	f.hosts[slices.Index(f.hosts, old)] = next
	next.logged("resuming the application")
	f.commitsOn(next)
	if strings.Contains(old.output()+next.output(), "failed commit") {
		f.Fatal("a commit has failed")
	}
}

func TestNewVersionTakesOverOnTheSameHost(t *testing.T) {
	for layout, files := range layouts {
		t.Run(layout, func(t *testing.T) {
			testenv.SkipUnlessLong(t)
			f := onS3(t, s3test.Start).fleet(files...).loaded("NORMAL")
			notifications := f.notifying("")
			current := f.start(2)[0]
			epoch := f.ready().Epoch
			for i := range 2 {
				next, _ := f.overlap(current)
				if i == 0 { // the standby then no longer watches the heartbeat
					f.awaitSteady()
				}
				f.replace(current, next)
				if s := f.ready(); s.Epoch != epoch {
					t.Fatalf("epoch %d follows %d", s.Epoch, epoch)
				}
				current = next
			}
			notifications.heardOnly()
			f.dieInSilence(current)
			f.commitsOn(f.hosts[1])
			f.holds(f.hosts[1], f.commits())
		})
	}
}

func TestNewVersionOnAnOnlyHost(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet("app.db").loaded("NORMAL")
	old := f.launch(f.add()).healthy()
	next, _ := f.overlap(old)
	next.answers("/primary", http.StatusOK, "").syncAnswers("", "", http.StatusOK, "txid")
	f.replace(old, next)
	next.stop()
	f.holds(f.restored(), f.commits())
}

func TestFaultsWhileTwoVersionsRun(t *testing.T) {
	for name, fault := range map[string]func(old, next *host){
		"both are killed": func(old, next *host) {
			old.isolate()
			next.isolate()
			next.kill()
			old.kill()
		},
		"the old one is killed": func(old, next *host) {
			next.isolate()
			old.kill()
		},
		"the lease is lost": func(old, next *host) {
			next.isolate()
			old.isolate()
		},
		"the old one is frozen": func(old, _ *host) {
			old.wire.cut()
			old.check(old.cmd.Process.Signal(syscall.SIGSTOP))
		},
		"the new one is frozen during a stop": func(old, next *host) {
			next.check(next.cmd.Process.Signal(syscall.SIGSTOP))
			old.check(old.cmd.Process.Signal(syscall.SIGTERM)) // a write waits at the frozen gate, so the stop is not complete
		},
		"the new one cannot take over": func(old, next *host) {
			next.isolate()
			old.stop()
		},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.SkipUnlessLong(t)
			f := onS3(t, s3test.Start).fleet(layouts["directory"]...).loaded("NORMAL")
			f.flags = []string{"--interval", "2s"}
			hosts := f.start(2)
			old, standby := hosts[0], hosts[1]
			next, pid := f.overlap(old)
			f.ready()
			fault(old, next)
			standby.logged("application started")
			if syscall.Kill(pid, 0) == nil && !isStopped(pid) {
				t.Error("the application runs on two hosts")
			}
			f.commitsOn(standby)
			f.holds(standby, f.commits())
		})
	}
}

func TestNewVersionThatIsRemoved(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db").loaded("NORMAL")
	old := f.start(2)[0]
	for _, remove := range []func(*host){(*host).stop, (*host).kill} {
		next, _ := f.overlap(old)
		remove(next)
		f.commitsOn(old)
	}
	crashing := f.nextVersion(old).automatic("--exec", "exit 3")
	crashing.logged("the application exited")
	crashing.stop()

	withoutBucket := f.nextVersion(old)
	withoutBucket.filter(func(r *http.Request) bool { return r.Method != http.MethodPut })
	f.launch(withoutBucket).logged("cannot write to the bucket")
	withoutBucket.stop()

	f.command = nil
	twin := f.nextVersion(old).automatic("--exec", f.application(old))
	twin.logged("the same command in the same network namespace")
	twin.stop()
	if withoutBucket.starts()+twin.starts() > 0 {
		t.Error("an application has started that could not serve")
	}
	f.commitsOn(old)
	f.ready()
	if old.starts() != 1 || strings.Contains(old.output(), "failed commit") {
		t.Error("the old version was disturbed")
	}
}

// A handover with three versions leaves one as the guest of the other.
func TestThreeVersionsAtOnce(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db").loaded("NORMAL")
	old := f.start(2)[0]
	second, _ := f.overlap(old)
	third, _ := f.overlap(old)
	old.stop()
	for _, h := range []*host{second, third} {
		f.commitsOn(h)
		if strings.Count(h.output(), "started beside") != 1 || strings.Contains(h.output(), "failed commit") {
			t.Error("an application was disturbed")
		}
	}
	f.holds(second, f.commits())
}

func TestStandbyAnswersOnlyTheProxysOwnCheck(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet("app.db")
	application := &host{site: f.site, address: fmt.Sprint("127.0.0.1:", testenv.Port(t))}
	f.flags = []string{"--standby-listen", application.address}
	hosts := f.start(2)
	application.answers("/up", http.StatusOK, "standby").answers("/orders", http.StatusServiceUnavailable, "standby")
	forwarded, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+application.address+"/up", nil)
	f.check(err)
	forwarded.Header.Set("X-Forwarded-For", "192.0.2.1")
	answer, err := http.DefaultClient.Do(forwarded)
	f.check(err)
	f.check(answer.Body.Close())
	if answer.StatusCode != http.StatusServiceUnavailable {
		t.Errorf("a load balancer's check gets %d", answer.StatusCode)
	}
	hosts[0].stop()
	hosts[1].logged("application started")
	if code, _ := application.get("/up"); code != 0 {
		t.Errorf("the application's port is taken, and answers %d", code)
	}
}
