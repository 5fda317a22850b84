// Package notify tests notifications and the status page on real clusters.
package notify

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
)

const secret = "s3cr3tT0ken"

// fixture is a cluster with an archive, and the webhook and uptime service that it calls.
type fixture struct {
	*clustertest.Cluster
	t       *testing.T
	archive string

	mu       sync.Mutex
	messages []notify.Payload
	pings    int
	down     bool
}

func start(t *testing.T, nodes ...string) *fixture {
	f := &fixture{t: t}
	server := httptest.NewServer(f)
	t.Cleanup(server.Close)
	file := filepath.Join(t.TempDir(), "notify.yaml")
	f.must(os.WriteFile(file, fmt.Appendf(nil, "notify:\n  webhook: %s/hook/%s\n  format: json\n  ping: %[1]s/ping/%[2]s\n", server.URL, secret), 0o600))
	f.archive = filepath.Join(t.TempDir(), "archive")
	f.Cluster = clustertest.Start(t, clustertest.Options{Nodes: nodes, InitFlags: []string{"--notify", file, "--archive", f.archive, "--profile", "patient"}})
	f.Await("a backup", func(s api.Status) bool { return s.Restore().Answer == api.Yes })
	for _, n := range f.Standbys() { // a synchronous standby has flushed its creation, but may not have replayed it
		f.Eventually("the application's database on "+n.Name, func() error { _, err := n.Query(clustertest.AppUser, "SELECT 1"); return err })
	}
	return f
}

func (f *fixture) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	f.mu.Lock()
	defer f.mu.Unlock()
	var p notify.Payload
	switch {
	case r.URL.Path == "/ping/"+secret:
		f.pings++
	case f.down || json.NewDecoder(r.Body).Decode(&p) != nil:
		http.Error(w, "cannot serve "+r.URL.Path, http.StatusBadGateway)
	default:
		f.messages = append(f.messages, p)
	}
}

func (f *fixture) setDown(down bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.down = down
}

// received returns the events so far as "STATE KEY", and the number of pings.
func (f *fixture) received() (events []string, pings int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, m := range f.messages {
		for _, e := range m.Events {
			events = append(events, string(e.State)+" "+e.Key)
		}
	}
	return events, f.pings
}

// settled returns the messages so far, once no member sees a fault or has one to end.
func (f *fixture) settled() []notify.Payload {
	f.t.Helper()
	f.AwaitHealthy()
	f.Eventually("the end of all that was told", func() error {
		lasting := map[string]bool{}
		events, _ := f.received()
		for _, e := range events {
			state, key, _ := strings.Cut(e, " ")
			lasting[key] = state == string(notify.Firing)
		}
		if slices.Contains(slices.Collect(maps.Values(lasting)), true) {
			return fmt.Errorf("got %q", events)
		}
		return nil
	})
	time.Sleep(alarm.UsualDelay + 2*notify.Interval) // anything further would be told by then
	f.mu.Lock()
	defer f.mu.Unlock()
	return slices.Clone(f.messages)
}

func (f *fixture) awaitEvent(want string) {
	f.t.Helper()
	f.Eventually(want, func() error {
		if events, _ := f.received(); !slices.Contains(events, want) {
			return fmt.Errorf("got %q", events)
		}
		return nil
	})
}

func (f *fixture) awaitPings(n int) {
	f.t.Helper()
	f.Eventually("a ping", func() error {
		if _, pings := f.received(); pings < n {
			return fmt.Errorf("got %d", pings)
		}
		return nil
	})
}
