package sqlite

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// restartFor starts every host again when it exits, as a service manager does, until done.
func (f *fleet) restartFor(limit time.Duration, done func() bool) {
	for began := time.Now(); time.Since(began) < limit && !done(); time.Sleep(250 * time.Millisecond) {
		for _, h := range f.hosts {
			select {
			case <-h.exited:
				f.launch(h)
			default:
			}
		}
	}
}

func TestPrimaryThatDiesAfterACrashLoopIsTold(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet("app.db")
	r := f.notifying("")
	hosts := f.start(2)
	a, b := hosts[0], hosts[1]
	a.killApplication()
	a.killApplication()
	r.hears("firing application_failing")
	b.stop()
	a.logged(givesUpLog)
	a.kill()
	f.launch(b)
	r.hears("firing no_primary")
	f.host().run(3, "the primary is down", "status", f.url)
}

func TestCrashLoopIsToldOnce(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for name, c := range map[string]struct{ hosts, seconds int }{"one host": {1, 12}, "three hosts": {3, 12}, "at once": {1, 0}} {
		t.Run(name, func(t *testing.T) {
			const told = "firing application_failing"
			f := onDirectory(t).fleet("app.db")
			r := f.notifying("")
			fixed := f.host().db
			f.command = func(*host) string {
				return fmt.Sprintf("test -e '%s' && exec sleep 1000; sleep %d; exit 7", fixed, c.seconds)
			}
			for range c.hosts {
				f.launch(f.add()).logged("msg=")
			}
			f.restartFor(time.Minute, func() bool { return slices.Contains(r.received(), told) })
			pings, observer := r.pings.Load(), f.host()
			f.restartFor(30*time.Second, func() bool {
				if code, out, _ := observer.try("status", f.url); code == 0 || strings.Contains(out, "Failover: ready") {
					t.Fatalf("after %q and %d pings, status says:\n%s", r.received(), pings, out)
				}
				return false
			})
			got := slices.DeleteFunc(r.received(), func(event string) bool { return event == "event primary_changed" })
			if !slices.Equal(got, []string{told}) || !r.mentions("exit status 7") || r.pings.Load() != pings {
				t.Fatalf("got %q, and %d pings in the loop", r.received(), r.pings.Load()-pings)
			}
			if c.hosts > 1 {
				return
			}
			(&host{site: f.site, db: fixed}).insert("a")
			f.restartFor(2*time.Minute, func() bool { return r.pings.Load() > pings })
			r.hears("resolved application_failing")
		})
	}
}

// healthURL stands for the health check of an application.
func healthURL(t *testing.T) (flag string, up *atomic.Bool) {
	up = new(atomic.Bool)
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		if !up.Load() {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	t.Cleanup(server.Close)
	return "--health-url=" + server.URL + "/up", up
}

func TestPrimaryIsGreenOnlyOnceTheApplicationAnswers(t *testing.T) {
	testenv.SkipUnlessLong(t)
	a := onDirectory(t).host()
	flag, up := healthURL(t)
	a.run(1, "needs --exec", "replicate", a.db, a.url, flag)
	a.run(1, "write it like", "replicate", a.db, a.url, idleApplication, "--health-url", "localhost:3000")
	a.replicate(idleApplication, flag).answers("/health", 503, `"txid":1`).answers("/primary", 503, "--health-url")
	a.run(3, "has not answered", "status", a.url)
	up.Store(true)
	a.healthy().answers("/primary", 200, "")
	a.run(0, "Healthy", "status", a.url)
	up.Store(false)
	a.answers("/health", 503, "application_failing").awaitStatus("503 Service Unavailable")
	up.Store(true)
	a.healthy()
}

// The new application runs a migration, which fails long after its start.
func TestHandoverWaitsForTheApplication(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	a, b := s.host(), s.host()
	flag, up := healthURL(t)
	a.replicate(a.writer()).healthy()
	b.follow("--exec", "sleep 8; exit 7", flag).receives(a.writes())
	b.run(2, "exit status 7", "promote", b.db, "--planned")
	a.logged("resuming as the primary")
	a.healthy().writes()

	b.exits(2, "goes back")
	b.follow(b.writer(), flag).receives(a.writes())
	time.AfterFunc(5*time.Second, func() { up.Store(true) })
	b.promote("--planned")
	if !up.Load() {
		t.Error("the handover was reported before the application answered")
	}
	b.healthy().hasAllOf(a)
}
