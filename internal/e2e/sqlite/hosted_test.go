package sqlite

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// dayOfEntries is what a day of uploads leaves in the index of a versioned bucket.
const dayOfEntries = 340_000

func (s *site) setLatency(d time.Duration) {
	s.store.Change(func(b *s3test.Behaviour) { b.Latency = d })
}
func (s *site) setStalled(on bool) { s.store.Change(func(b *s3test.Behaviour) { b.Stalled = on }) }

func (h *host) starts() int { return strings.Count(h.output(), "application started") }

// applicationPID returns the process that the host started last.
func (h *host) applicationPID() int {
	all := regexp.MustCompile(`application started" pid=(\d+)`).FindAllStringSubmatch(h.output(), -1)
	pid, err := strconv.Atoi(all[len(all)-1][1])
	h.check(err)
	return pid
}

func isStopped(pid int) bool {
	stat, _ := os.ReadFile(fmt.Sprint("/proc/", pid, "/stat"))
	return bytes.Contains(stat, []byte(") T "))
}

// undisturbed requires that the application has neither stopped nor paused.
func (h *host) undisturbed() {
	h.Helper()
	if out := h.output(); h.starts() != 1 || strings.Contains(out, "paused the application") || strings.Contains(out, "failed commit") {
		h.Fatal("the application was disturbed")
	}
}

func TestSingleHostRidesOutAStall(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db")
	a, length := f.launch(f.add()).healthy(), testenv.Rounds(failover.MinLease+2*time.Second, time.Minute)
	f.store.Stall(length)
	f.commit()
	commits := f.commits()
	a.healthy().undisturbed()
	a.stop()
	f.holds(f.restored(), commits)

	// After a clean stop, a replacement does not wait.
	b := f.launch(f.add())
	f.hosts = f.hosts[1:]
	b.healthy()
	if strings.Contains(b.output(), "waiting for the lease") {
		t.Error("the replacement waited")
	}
}

func TestExplicitLeaseWins(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db")
	f.flags = []string{"--fence-after", "5s"}
	a := f.launch(f.add()).healthy()
	f.setStalled(true)
	a.logged("paused the application")
	f.setStalled(false)
	a.logged("resumed the application")
}

func TestEmptyHostReplacesALoneOne(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db")
	a := f.launch(f.add()).healthy()
	f.replicated()
	began, rejoin := time.Now(), a.isolate()
	b := f.add()
	f.machines = map[string]string{a.address: "both", b.address: "both"} // the one case in which two applications run at once
	f.launch(b).answers("/health", http.StatusServiceUnavailable, "1m10s")
	b.answers("/primary", http.StatusOK, "")
	if waited := time.Since(began); waited < failover.LoneSilence-5*time.Second {
		t.Errorf("a takeover after %s", waited)
	}
	unreplicated := f.commits()
	rejoin()
	a.logged("following")
	f.ready()
	kept := f.keptRows(a) + b.rows()
	if i := slices.IndexFunc(unreplicated, func(c commit) bool { return !setOf(kept)[c.value] }); i >= 0 {
		t.Errorf("the commit %s is in no file", unreplicated[i].value)
	}
}

// The primary has neither the bucket nor its standby.
func TestStallPausesTheApplication(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db")
	r := f.notifying("")
	f.command = func(h *host) string { return "setsid sleep 1000 & echo $! > \"$HOME/worker\"; " + f.application(h) }
	a := f.start(2)[0]
	text, err := os.ReadFile(a.beside("../worker").db)
	f.check(err)
	worker, err := strconv.Atoi(strings.TrimSpace(string(text)))
	f.check(err)

	f.setStalled(true)
	a.wire.cut()
	a.answers("/primary", http.StatusServiceUnavailable, "the application is paused")
	if !isStopped(a.applicationPID()) || !isStopped(worker) {
		t.Error("a process of the application still runs")
	}
	header := make([]byte, 20)
	file, err := os.Open(a.db)
	f.check(err)
	defer file.Close()
	if _, err := file.Read(header); err != nil || header[18] != 2 {
		t.Errorf("the pause has sealed the file: %v", err)
	}
	time.Sleep(2 * time.Second) // a brief pause is not told
	a.wire.repair()
	a.logged("resumed the application")
	f.setStalled(false)
	f.commit()
	f.ready()
	if a.starts() != 1 || isStopped(worker) || strings.Contains(a.output(), "failed commit") {
		t.Error("the application did not go on")
	}
	r.hears("event application_interrupted")
	r.heardOnly("event application_interrupted")
}

// The standby is frozen too, so that nobody takes over.
func TestGuardPausesForAFrozenHoldfast(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db")
	hosts := f.start(2)
	a := hosts[0]
	thawStandby, thaw := failures["frozen holdfast"](hosts[1]), failures["frozen holdfast"](a)
	f.await("the guard's pause", func() bool { return isStopped(a.applicationPID()) })
	thaw()
	f.commit()
	thawStandby()
	f.ready()
	if a.starts() != 1 || !a.isPrimary() {
		t.Error("the application did not go on")
	}
}

// age gives an epoch, and the records that are overwritten, the index entries of a day.
func (f *fleet) age(s replica.Status) {
	epoch := "app/" + replica.Dir(s.Epoch)
	f.store.Age(epoch+"0000/0000000000000000-0000000000000000.ltx", dayOfEntries)
	for _, file := range s.Files {
		f.store.Age(strings.TrimPrefix(file.ReplicaURL, "s3://"+s3test.Bucket+"/")+"/0000/0000000000000000-0000000000000000.ltx", dayOfEntries)
	}
	f.store.Age(fmt.Sprintf("app/holdfast/heartbeats/%010d.json", s.Epoch), dayOfEntries)
	for _, h := range s.Hosts {
		f.store.Age("app/holdfast/hosts/"+h.Node+".json", dayOfEntries/4)
	}
}

// Our own listings skip the old versions. Litestream's cannot, so the primary moves to a new epoch.
func TestDayOldBucket(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for name, files := range map[string][]string{"file": fourFiles[:1], "directory": fourFiles[:2]} {
		t.Run(name, func(t *testing.T) {
			f := onS3(t, s3test.Start).fleet(files...)
			hosts := f.startLarge(2, 2)
			a, b := hosts[0], hosts[1]
			before := f.ready()
			f.age(before)
			a.signalLitestream(syscall.SIGSTOP) // the primary then looks at the bucket's age before that is due
			a.logged("starting a new epoch")
			f.await("the index", func() bool { return f.heartbeat().Indexed })
			if s := f.ready(); s.Epoch != before.Epoch+1 {
				t.Errorf("epoch %d after %d", s.Epoch, before.Epoch)
			}
			a.logged(copied)
			f.replicated()
			if strings.Contains(a.output(), "uploading a snapshot") || strings.Count(b.output(), "continuing in the next epoch") != len(files) {
				t.Error("a database was transferred again")
			}
			f.store.Costliest()
			f.ready()
			commits := f.commits()
			a.run(0, "safe", "sync", f.path(a))
			if l := f.store.Costliest(); l.Passed > 1000 {
				t.Errorf("a routine listing passed the old versions: %+v", l)
			}
			a.undisturbed()
			if rows := f.restoredByLitestream().rows(); !strings.Contains(rows, commits[len(commits)-1].value+" ") {
				t.Error("Litestream's restore lacks the last commit")
			}
			f.powerCut(a)
			f.holds(f.primary(a), f.commits())
		})
	}
}

func (s *site) heartbeat() replica.Heartbeat {
	r, err := replica.Open(s.Context(), s.s3.Options("app"))
	s.check(err)
	h, err := r.History(s.Context())
	s.check(err)
	beat, err := r.Heartbeat(s.Context(), h.Current)
	s.check(err)
	return beat
}

// A release's epoch has aged, and its heartbeat does not say where to list.
func TestStartInAnAgedEpoch(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db")
	f.program = lastWithoutSeal.Build(t, t.TempDir())
	a := f.launch(f.add().ballast(2)).healthy()
	before := a.status()
	a.stop()
	f.age(before)
	a.program = ""
	f.launch(a).healthy().logged("starting a new epoch")
	f.store.Stall(failover.MinLease + 2*time.Second) // it needs no lease in the new epoch either
	f.commit()
	commits := f.commits()
	a.run(0, "safe", "sync", a.db)
	a.undisturbed()
	f.holds(f.restored(), commits)
}

func TestNewBucketRefusesAtRandom(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db")
	random := rand.New(rand.NewPCG(1, 2))
	f.store.Change(func(b *s3test.Behaviour) { b.NewBucket = func(*http.Request) bool { return random.IntN(10) < 3 } })
	a := f.start(2)[0]
	time.Sleep(30 * time.Second)
	commits := f.commits()
	a.run(0, "safe", "sync", a.db)
	a.undisturbed()
	f.holds(f.restored(), commits)
}

func TestFailoverOnCeph(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.StartCeph).fleet("app.db")
	hosts := f.startLarge(2, 2)
	a, b := hosts[0], hosts[1]
	f.commit()
	a.run(0, "safe", "sync", a.db)
	powerOn := f.powerCut(a)
	commits := f.commits()
	f.holds(f.primary(a), commits)
	powerOn()
	f.ready()
	since := len(f.commits())
	f.commit()
	b.stop()
	commits = append(commits, f.commits()[since:]...)
	f.holds(f.primary(b), commits)
	a.logged(copied)
	f.holds(f.restoredByLitestream(), commits)
}

func TestEmptiedPrefixWithVersions(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onS3(t, s3test.StartVersioned)
	s.host().insert("a").once(0, "complete=true")
	r, err := replica.Open(t.Context(), s.s3.Options("app"))
	s.check(err)
	objects, err := r.List(t.Context(), "", "")
	s.check(err)
	for _, o := range objects {
		s.check(r.Delete(t.Context(), o.Key))
	}
	h := s.host()
	h.run(1, "old versions", "status", s.url)
	h.run(1, "rclone copy", "restore", s.url, h.db)
}

func TestReload(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet(fourFiles[:2]...)
	f.command = func(h *host) string { return `test -e "$HOME/bad" && exit 7; exec ` + f.application(h) }
	hosts := f.start(2)
	a, b := hosts[0], hosts[1]
	b.run(0, "is a standby", "reload", f.path(b))
	first := a.applicationPID()
	a.run(0, "Restarted", "reload", "--pid", strconv.Itoa(a.cmd.Process.Pid))
	if pid := f.commit().pid; pid == first || syscall.Kill(first, 0) == nil {
		t.Errorf("application %d commits after %d", pid, first)
	}
	a.run(0, `"restarted": true`, "reload", a.db, "--json")
	if s := f.ready(); s.Epoch != 1 || a.starts() != 3 {
		t.Errorf("epoch %d after %d starts", s.Epoch, a.starts())
	}
	f.check(os.WriteFile(a.beside("../bad").db, nil, 0o600))
	a.run(2, "exit status 7", "reload", f.path(a))
	f.holds(f.primary(a), f.commits())
	a.exits(2, "exit status 7")
	a.run(4, "no `holdfast sqlite` process", "reload", f.host().db)
	restarted := make(chan struct{})
	time.AfterFunc(500*time.Millisecond, func() { f.launch(a); close(restarted) }) // as a service manager does
	f.host().run(0, "is a standby", "reload", f.path(a))
	<-restarted
	a.run(1, "name the database", "reload")
}

func TestReloadNeedsNoBucket(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db")
	f.command = func(h *host) string { return `test -e "$HOME/bad" && exit 7; exec ` + f.application(h) }
	f.setLatency(300 * time.Millisecond)
	a := f.launch(f.add())
	a.answers("/health", http.StatusServiceUnavailable, "starting").run(0, "Restarted", "reload", a.db)
	f.setLatency(0)
	a.healthy()

	// A bad version comes and goes during a stall.
	f.setStalled(true)
	bad := a.beside("../bad").db
	f.check(os.WriteFile(bad, nil, 0o600))
	a.run(2, "exit status 7", "reload", a.db)
	a.answers("/primary", http.StatusServiceUnavailable, "application_failing")
	f.check(os.Remove(bad))
	f.commit()
	a.run(0, "Restarted", "reload", a.db)
	f.commit()
	f.setStalled(false)
	other := f.host()
	other.url += "2"
	bare := other.replicate().healthy()
	bare.run(1, "without --exec", "reload", bare.db)
}

// systemd holds the next reload, which may be the rollback, until this one has ended.
func TestReloadFailsSoonIfTheHealthURLAnswersWithAnError(t *testing.T) {
	testenv.SkipUnlessLong(t)
	var status atomic.Int64
	status.Store(http.StatusOK)
	app := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(int(status.Load())) }))
	t.Cleanup(app.Close)
	a := onDirectory(t).host().automatic(idleApplication, "--health-url", app.URL).healthy()
	status.Store(http.StatusInternalServerError)
	a.run(2, "restart: --health-url: it returns 500", "reload", a.db)
	status.Store(http.StatusServiceUnavailable) // as a server does that is warming up
	time.AfterFunc(5*time.Second, func() { status.Store(http.StatusOK) })
	a.run(0, "Restarted", "reload", a.db)
}

// The release stops without a seal. Its host returns with today's holdfast before the standby has claimed.
func TestUpgradeOfThePrimaryLeavesItsFileUnchanged(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db")
	a, b := f.add(), f.add()
	a.program = lastWithoutSeal.Build(t, t.TempDir())
	f.launch(a).healthy()
	f.launch(b).healthy()
	f.replicated()
	announced, claimed := make(chan struct{}), make(chan struct{})
	announce, claim := sync.OnceFunc(func() { close(announced) }), sync.OnceFunc(func() { close(claimed) })
	t.Cleanup(func() { announce(); claim() })
	b.filter(func(r *http.Request) bool {
		if r.Method == http.MethodPut && strings.Contains(r.URL.Path, "/bids/") {
			<-announced
		} else if r.Method == http.MethodPut && strings.Contains(r.URL.Path, "/outcomes/") {
			claim()
		}
		return true
	})
	a.stop()
	a.filter(func(r *http.Request) bool {
		if r.Method == http.MethodPut && strings.Contains(r.URL.Path, "/heartbeats/") {
			announce()
			<-claimed
		}
		return true
	})
	a.program = ""
	f.launch(a)
	f.primary(a)
	f.ready()
	a.keepsNothing()
}

func TestDirectoryOnAFarBucketRaisesNoAlarm(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := aloneOnS3(t, s3test.Start).fleet(fourFiles[:3]...)
	f.setLatency(300 * time.Millisecond)
	hosts := f.start(2)
	since := []int{len(hosts[0].output()), len(hosts[1].output())}
	time.Sleep(30 * time.Second)
	for i, h := range hosts {
		if strings.Contains(h.output()[since[i]:], "alarm raised") {
			t.Error("an alarm was raised")
		}
	}
}
