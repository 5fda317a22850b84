package sqlite

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const hookSecret = "s3cr3tT0ken"

// receiver is a webhook and an uptime service.
type receiver struct {
	*site
	file       string // for --notify
	down, slow atomic.Bool
	pings      atomic.Int64

	mu     sync.Mutex
	events []string // "STATE KIND"
	loud   []string // those that are more than information
	texts  string
	all    []notify.PayloadEvent
}

func (s *site) receiver(more string) *receiver {
	r := &receiver{site: s, file: filepath.Join(s.TempDir(), "notify.yaml")}
	server := httptest.NewServer(r)
	s.Cleanup(server.Close)
	s.check(os.WriteFile(r.file, fmt.Appendf(nil, "notify:\n  webhook: %s/hook/%s\n  format: json\n  ping: %[1]s/ping/%[2]s\n%s", server.URL, hookSecret, more), 0o600))
	return r
}

func (r *receiver) ServeHTTP(w http.ResponseWriter, request *http.Request) {
	var p notify.Payload
	switch err := json.NewDecoder(request.Body).Decode(&p); {
	case r.slow.Load():
		<-request.Context().Done()
	case request.URL.Path == "/ping/"+hookSecret:
		r.pings.Add(1)
	case r.down.Load() || err != nil:
		http.Error(w, "cannot serve "+request.URL.Path, http.StatusBadGateway)
	default:
		r.mu.Lock()
		defer r.mu.Unlock()
		for _, e := range p.Events {
			r.events = append(r.events, string(e.State)+" "+string(e.Kind))
			if e.Severity != alarm.Info {
				r.loud = append(r.loud, string(e.State)+" "+string(e.Kind))
			}
		}
		r.texts += p.Text
		r.all = append(r.all, p.Events...)
	}
}

func (r *receiver) mentions(text string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return strings.Contains(r.texts, text)
}

func (r *receiver) received() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.events)
}

func (r *receiver) hears(event string) {
	r.Helper()
	began := time.Now()
	for !slices.Contains(r.received(), event) {
		time.Sleep(50 * time.Millisecond)
		if time.Since(began) > time.Minute {
			r.Fatalf("no %q in %q", event, r.received())
		}
	}
	r.Logf("%s after %s", event, time.Since(began).Round(time.Second))
}

// heardOnly gives every host its turn, and then requires exactly these events in any order.
func (r *receiver) heardOnly(want ...string) {
	r.Helper()
	time.Sleep(5 * notify.Interval)
	if got := r.received(); !slices.Equal(slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(want))) {
		r.Fatalf("got %q, want %q", got, want)
	}
}

func (r *receiver) pinged() {
	r.Helper()
	before := r.pings.Load()
	for began := time.Now(); r.pings.Load() == before; time.Sleep(50 * time.Millisecond) {
		if time.Since(began) > time.Minute {
			r.Fatal("no ping")
		}
	}
}

func (h *host) notifyTest(code int, text string) {
	h.Helper()
	cmd := exec.CommandContext(h.Context(), testbin.Build(h), "notify", "test", "--sqlite", h.db)
	cmd.Env = h.env
	out, _ := cmd.CombinedOutput()
	if got := strings.Join(strings.Fields(string(out)), " "); cmd.ProcessState.ExitCode() != code || !strings.Contains(got, text) || strings.Contains(got, hookSecret) {
		h.Fatalf("exit %d, want %d and %q without the secret:\n%s", cmd.ProcessState.ExitCode(), code, text, out)
	}
}

func (h *host) awaitStatus(text string) {
	h.Helper()
	h.await("a status with "+text, func() bool {
		_, out, _ := h.try("status", h.url)
		return strings.Contains(out, text) && !strings.Contains(out, hookSecret)
	})
}

func (f *fleet) notifying(more string) *receiver {
	r := f.receiver(more)
	f.flags = []string{"--notify", r.file}
	return r
}

func TestNotifications(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet("app.db")
	written := filepath.Join(t.TempDir(), "messages")
	r := f.notifying(fmt.Sprintf("  command: [/usr/bin/tee, -a, %q]\n", written))
	hosts := f.start(2)
	a, b := hosts[0], hosts[1]
	r.down.Store(true)
	b.notifyTest(2, "webhook FAILED")
	b.healthy().awaitStatus("ALARM notify_failing")
	r.down.Store(false)
	b.notifyTest(0, "webhook delivered")
	b.notifyTest(0, "ping not sent: only the primary")
	r.pinged()

	a.stop()
	r.hears("event primary_changed")
	b.await("the ping during a deploy", func() bool {
		_, out, _ := b.try("status", b.url)
		return strings.Contains(out, "failover_not_ready") && strings.Contains(out, "ping") && !strings.Contains(out, "ping WITHHELD")
	})
	b.await("the command", func() bool {
		text, _ := os.ReadFile(written)
		return strings.Contains(string(text), "Nothing was lost.")
	})
	a.notifyTest(1, "no `holdfast sqlite` process")
	if stored, _ := exec.CommandContext(t.Context(), "grep", "-rl", hookSecret, f.dir, filepath.Dir(b.db), a.log, b.log).Output(); len(stored) > 0 {
		t.Errorf("the secret is in %s", stored)
	}
}

func TestNotifyOnceForAllHosts(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db")
	r := f.notifying("")
	a := f.start(3)[0]
	r.pinged()
	r.heardOnly()

	// Every host sees this alarm.
	db := a.open("rw")
	defer func() { _ = db.Close() }()
	_, err := db.ExecContext(t.Context(), "BEGIN IMMEDIATE")
	f.check(err)
	r.hears("firing write_locked")
	pings := r.pings.Load()
	r.heardOnly("firing write_locked")
	if r.pings.Load() != pings {
		t.Error("a ping was sent while no commit succeeds")
	}
	_, err = db.ExecContext(t.Context(), "ROLLBACK")
	f.check(err)
	r.hears("resolved write_locked")
	r.pinged()

	a.kill()
	r.hears("event primary_changed")
	r.hears("firing standby_down")
	f.launch(a)
	r.hears("resolved standby_down")
	r.heardOnly("firing write_locked", "resolved write_locked", "event primary_changed", "firing standby_down", "resolved standby_down")
}

func TestNotifyOfABucketOutageOnce(t *testing.T) {
	testenv.SkipUnlessLong(t)
	kind := string(alarm.SQLiteBucket)
	for name, linked := range map[string]bool{"paused": false, "with its standby": true} {
		t.Run(name, func(t *testing.T) {
			f := onS3(t, s3test.Start).fleet("app.db")
			r := f.notifying("")
			a := f.add()
			if !linked { // a standby that has heard the primary would also tell of its silence
				f.flags = append(f.flags, "--async")
				a.wire.cut()
			}
			f.launch(a).healthy()
			f.launch(f.add())
			f.launch(f.add())
			f.ready()
			r.pinged()
			f.outage(0, func() {
				r.hears("firing " + kind)
				time.Sleep(2 * notify.Interval)
			})
			r.hears("resolved " + kind)
			r.heardOnly("firing "+kind, "resolved "+kind)
			if r.mentions("the application is paused") == linked {
				t.Errorf("the message is wrong about the application: %s", r.texts)
			}
		})
	}
}

// The old primary's application was paused and then stopped, but the new one's serves.
func TestReplacedPrimaryTellsOfNoInterruption(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db")
	r := f.notifying("")
	a := f.start(2)[0]
	f.check(a.cmd.Process.Signal(syscall.SIGSTOP))
	f.primary(a)
	f.check(a.cmd.Process.Signal(syscall.SIGCONT))
	a.logged("paused the application")
	f.ready()
	r.hears("event primary_changed")
	time.Sleep(5 * notify.Interval) // every host's turn
	if events := r.received(); slices.Contains(events, "event application_interrupted") {
		t.Errorf("got %q", events)
	}
}

// Each outage pauses the application, but ends before it could be told.
func TestFlakyBucketIsTold(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db")
	r := f.notifying("")
	f.flags = append(f.flags, "--fence-after", "5s")
	a := f.launch(f.add()).healthy()
	for range alarm.UsualDelay/notify.Interval + 1 {
		a.alarms(string(alarm.SQLiteBucket), a.disconnect)
		time.Sleep(notify.Interval)
		a.reconnect()
		a.healthy()
		time.Sleep(alarm.UsualDelay + notify.Interval)
	}
	r.hears("firing bucket_unreachable")
	r.hears("resolved bucket_unreachable")
	if events := r.received(); strings.Count(strings.Join(events, ","), "application_interrupted") != 1 {
		t.Errorf("the pauses were not told once: %q", events)
	}
}

// The application serves throughout, also while only the standbys read the primary's old heartbeat.
func TestOutageWithAStandbyIsNoLossOfThePrimary(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for name, pass := range map[string]func(*host, *http.Request) bool{
		"silent":    func(h *host, _ *http.Request) bool { return h.swallow() },
		"read-only": func(_ *host, r *http.Request) bool { return r.Method == http.MethodGet },
	} {
		t.Run(name, func(t *testing.T) {
			f := onS3(t, s3test.Start).fleet("app.db")
			r := f.notifying("")
			f.start(3)
			r.pinged()
			for _, h := range f.hosts {
				h.filter(func(r *http.Request) bool { return pass(h, r) })
			}
			time.Sleep(time.Minute)
			for _, h := range f.hosts {
				h.reconnect()
			}
			r.hears("resolved bucket_unreachable")
			r.heardOnly("firing bucket_unreachable", "resolved bucket_unreachable")
		})
	}
}

func TestSlowDeployIsInformation(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet("app.db")
	r := f.notifying("")
	a := f.start(2)[0]
	r.pinged()
	a.stop()
	r.hears("firing failover_not_ready")
	f.launch(a)
	r.hears("resolved failover_not_ready")
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.loud) > 0 {
		t.Errorf("a deploy sent %q", r.loud)
	}
}

func TestNotifyWhenThePrimaryIsGone(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	r := s.receiver("")
	a := s.host().insert("a").replicate("--notify", r.file).healthy()
	for range 2 {
		s.host().follow("--notify", r.file).healthy()
	}
	r.pinged()
	a.kill()
	pings := r.pings.Load()
	r.hears("firing no_primary")
	r.heardOnly("firing no_primary")
	if r.pings.Load() != pings {
		t.Error("a ping was sent without a primary")
	}
	a.replicate("--notify", r.file)
	r.hears("resolved no_primary")
	r.heardOnly("firing no_primary", "resolved no_primary")
}

func TestNotifyToASlowReceiverKeepsTheLease(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet("app.db")
	r := f.notifying("  command: [/usr/bin/sleep, '60']\n")
	r.slow.Store(true)
	hosts := f.start(2)
	a := hosts[0]
	hosts[1].kill()
	a.notifyTest(2, "command FAILED")
	a.awaitStatus("webhook FAILING")
	a.logged("alarm=failover_not_ready")
	a.awaitStatus("ping WITHHELD")
	r.slow.Store(false)
	r.hears("firing failover_not_ready")
	if strings.Count(a.output(), "application started") != 1 || !a.isPrimary() || r.pings.Load() > 0 {
		t.Errorf("the application was disturbed, or %d pings were sent without a standby", r.pings.Load())
	}
}

func TestNotifyOfARepairedReplica(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	r := s.receiver("")
	s.host().insert("a").replicate("--notify", r.file).healthy()
	r.pinged() // by now Litestream has written its first snapshot, which would make up for the loss
	s.check(exec.CommandContext(t.Context(), "find", s.dir, "-name", "*.ltx", "-delete").Run())
	r.hears("event replica_damaged")
}

func TestNotifyOfDamageWhileStopped(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	r := s.receiver("")
	a := s.host().insert("a").replicate("--notify", r.file).healthy()
	a.stop()
	s.check(exec.CommandContext(t.Context(), "find", s.dir, "-name", "*.ltx", "-delete").Run())
	a.replicate("--notify", r.file)
	r.hears("event replica_damaged")
}

func TestNotifyBadInput(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	a := s.host().insert("a")
	a.once(1, "takes a file", "--notify", "http://127.0.0.1:1/hook")
	a.once(1, "notify.command", "--notify", s.receiver("  command: [/missing]\n").file)
	a.once(1, "repeat", "--notify", s.receiver("  repeat: 1s\n").file)
	a.replicate().healthy().notifyTest(1, "it runs without --notify")
}

func TestWriteToAStandbyIsTold(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	r := s.receiver("")
	s.host().insert("a").replicate("--notify", r.file).healthy()
	b := s.host().follow("--notify", r.file).healthy().refusesWrites().tamper("stray")
	r.hears("event standby_modified")
	b.kept(".modified").has("a stray ")
}

func TestStartDuringAnOutageIsTold(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onS3(t, s3test.Start)
	r := s.receiver("")
	a := s.host().insert("a").replicate("--notify", r.file).healthy()
	s.host().follow().healthy().stop() // a lone host would start
	a.stop()
	a.disconnect()
	a.replicate("--notify", r.file)
	r.hears("firing no_role")
	a.exits(2, "")
	a.reconnect()
	a.replicate("--notify", r.file).healthy()
	r.hears("resolved no_role")
	r.heardOnly("firing no_role", "resolved no_role")
}

func TestLossIsToldDespiteARestart(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet("app.db")
	r := f.notifying("")
	a := f.launch(f.add()).healthy()
	f.replicated()
	f.check(os.Remove(a.db))
	a.logged("lossless=false")
	a.stop()
	r.hears("event primary_changed")
}

func TestFailoverWithoutLossIsTold(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet("app.db")
	r := f.notifying("")
	f.start(2)[0].kill()
	r.hears("event primary_changed")
	if r.mentions("may be missing") {
		t.Errorf("the message doubts the application's commits: %s", r.texts)
	}
}

// The dead primary's record is still recent, and must not give it the first turn.
func TestHostThatStopsAfterAFailoverTellsOfIt(t *testing.T) {
	testenv.SkipUnlessLong(t)
	_, r, b := lossyFailover(t, false)
	time.Sleep(pulse.Next(time.Now(), notify.Interval) - time.Second) // a stop now misses that observation
	b.stop()
	r.hears("event primary_changed")
}

func TestHostThatIsKilledAfterAFailoverTellsOfItLater(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f, r, b := lossyFailover(t, true)
	b.logged("cannot deliver a notification")
	b.kill()
	r.down.Store(false)
	f.launch(b)
	r.hears("event primary_changed")
	if !r.mentions("may be missing") {
		t.Errorf("the message does not name the loss: %s", r.texts)
	}
}

// lossyFailover kills a primary that runs with --async, and returns its successor.
func lossyFailover(t *testing.T, receiverDown bool) (*fleet, *receiver, *host) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet("app.db")
	r := f.notifying("")
	f.flags = append(f.flags, "--async")
	r.down.Store(receiverDown)
	hosts := f.start(2)
	f.replicated()
	hosts[0].kill()
	hosts[1].logged("lossless=false")
	return f, r, hosts[1]
}

func TestDeployDuringAConsolesTransactionIsNotCritical(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for name, files := range map[string][]string{"file": {"app.db"}, "directory": fourFiles[:2]} {
		t.Run(name, func(t *testing.T) {
			f := onDirectory(t).fleet(files...)
			r := f.notifying("")
			hosts := f.start(2)
			a, b := hosts[0], hosts[1]
			f.replicated()
			_, err := a.console().db.ExecContext(t.Context(), "BEGIN IMMEDIATE; INSERT INTO t (value) VALUES ('open')")
			a.check(err)
			a.check(a.cmd.Process.Signal(syscall.SIGTERM))
			r.hears("event primary_changed")
			b.receives("before")
			if !r.mentions("The application's commits were all kept") || r.mentions("may be missing") {
				t.Errorf("the message doubts the application's commits: %s", r.texts)
			}
		})
	}
}

func TestOpenTransactionAfterAHandoverIsTold(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet("app.db")
	r := f.notifying("")
	hosts := f.start(2)
	a, b := hosts[0], hosts[1]
	f.replicated()
	a.stop()
	f.await("b's promotion", b.isPrimary)
	migration := a.refusesWrites().unseal().open("rw")
	defer func() { _ = migration.Close() }()
	_, err := migration.ExecContext(t.Context(), "BEGIN IMMEDIATE; INSERT INTO t (value) VALUES ('migrated')")
	a.check(err)
	f.launch(a).answers("/health", 503, "no_role").answers("/health", 503, "end the write transaction")
	_, err = migration.ExecContext(t.Context(), "COMMIT")
	a.check(err)
	r.hears("event standby_modified")
	f.ready()
	a.refusesWrites().kept(".old-*[0-9]").receives("migrated")
}

func TestWriteAfterAHandoverIsTold(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for name, files := range map[string][]string{"file": {"app.db"}, "directory": fourFiles[:2]} {
		t.Run(name, func(t *testing.T) {
			f := onDirectory(t).fleet(files...)
			r := f.notifying("")
			hosts := f.start(2)
			a, b := hosts[0], hosts[1]
			f.replicated()
			a.stop()
			a.exec("PRAGMA wal_checkpoint(TRUNCATE)")
			f.await("b's promotion", b.isPrimary)
			f.launch(a)
			f.ready()
			b.stop()
			b.refusesWrites().unseal().insert("migrated")
			f.await("a's promotion", a.isPrimary)
			f.launch(b)
			r.hears("event standby_modified")
			f.ready()
			b.kept(".old-*[0-9]").receives("migrated")
			if n := len(slices.DeleteFunc(r.received(), func(e string) bool { return e != "event standby_modified" })); n != 1 {
				t.Errorf("got %q, want one message about the write on b", r.received())
			}
		})
	}
}

// The new primary of a handover dies while the only other host waits for a download of its small database.
func TestOutageDuringARestoreIsAnIncident(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for name, c := range map[string]struct{ after, alarm string }{
		"before it follows": {"stopped", "no_role"},
		"while it restores": {"restoring", "standby_stalled"},
	} {
		t.Run(name, func(t *testing.T) {
			f := onS3(t, s3test.Start).fleet("app.db")
			r := f.notifying("")
			hosts := f.start(2)
			a, b := hosts[0], hosts[1]
			var blocked atomic.Bool
			a.filter(func(r *http.Request) bool {
				fromNewEpoch := isDownload(r) && strings.Contains(r.URL.Path, replica.Dir(2))
				if !fromNewEpoch || !strings.Contains(a.output(), "msg="+c.after) {
					return true
				}
				blocked.Store(true)
				return a.swallow()
			})
			f.handOver(b)
			f.await("the download", blocked.Load)
			b.kill()
			a.answers("/health", 503, "no_primary")
			r.hears("firing no_primary")
			a.answers("/health", 503, c.alarm)
			time.Sleep(alarm.UsualDelay + notify.Interval) // for a message about that
			r.requireUnplannedOutage()
		})
	}
}

func (r *receiver) requireUnplannedOutage() {
	r.Helper()
	r.mu.Lock()
	defer r.mu.Unlock()
	outage := slices.IndexFunc(r.all, func(e notify.PayloadEvent) bool { return e.Kind == "no_primary" })
	if r.all[outage].Severity != alarm.Critical {
		r.Errorf("the outage is not critical: %+v", r.all[outage])
	}
	for _, e := range r.all[outage:] {
		if e.Planned != "" && (e.Kind == "no_primary" || e.Kind == "standby_stalled") {
			r.Errorf("during the outage, this counts as planned: %+v", e)
		}
	}
}
