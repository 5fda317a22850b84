package sqlite

import (
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"runtime"
	"testing"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/health"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/role"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// Under the race detector, the timers of a synctest bubble share one context, and the detector crashes if
// two threads run them at once (golang/go#78156). It finds races on one thread too.
func TestMain(m *testing.M) {
	if testenv.Race() {
		runtime.GOMAXPROCS(1)
	}
	m.Run()
}

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestToken(t *testing.T) {
	r, err := replica.Open(t.Context(), bucket.Options{URL: "file://" + t.TempDir()})
	check(t, err)
	dir, err := statedir.Lock(filepath.Join(t.TempDir(), "db"))
	check(t, err)
	defer dir.Close()
	n := &node{host: &host.Host{Settings: host.Settings{Token: "secret"}, Owner: &localfile.Owner{File: &localfile.File{Replica: r, Dir: dir}}}}
	n.host.ReportHealth(health.Starting)
	get := func(route, token string) *httptest.ResponseRecorder {
		w, r := httptest.NewRecorder(), httptest.NewRequestWithContext(t.Context(), http.MethodGet, route, nil)
		r.Header.Set("Authorization", "Bearer "+token)
		n.monitoringRoutes(http.NotFoundHandler()).ServeHTTP(w, r)
		return w
	}
	if get("/metrics", "wrong").Code != 401 || get("/metrics", "secret").Code != 200 {
		t.Error("/metrics must require the token")
	}
	if w := get("/health", ""); w.Code != 503 || w.Body.Len() > 0 {
		t.Errorf("/health without the token: %d %s", w.Code, w.Body)
	}
}

func TestJudgePromotion(t *testing.T) {
	own, other := &replica.Epoch{Owner: replica.Owner{Instance: "own"}}, &replica.Epoch{}
	for name, c := range map[string]struct {
		newest, writer *replica.Epoch
		beat           replica.Heartbeat
		silent         bool
		want           role.Event
	}{
		"abandoned":            {own, own, replica.Heartbeat{State: replica.Stopped}, false, role.Done},
		"still draining":       {other, own, replica.Heartbeat{State: replica.Starting}, false, role.Fenced},
		"died before it ran":   {other, own, replica.Heartbeat{State: replica.Starting}, true, role.Done},
		"on probation":         {other, other, replica.Heartbeat{State: replica.Running, Probation: true}, false, role.Fenced},
		"died on probation":    {other, other, replica.Heartbeat{State: replica.Running, Probation: true}, true, role.Superseded},
		"running":              {other, other, replica.Heartbeat{State: replica.Running}, false, role.Superseded},
		"application failed":   {other, other, replica.Heartbeat{State: replica.Stopped, HandedBack: true}, false, role.Returned},
		"a third host has run": {other, other, replica.Heartbeat{State: replica.Starting}, true, role.Superseded},
	} {
		if got := judgePromotion("own", c.newest, c.writer, c.beat, c.silent); got != c.want {
			t.Errorf("%s: outcome %d", name, got)
		}
	}
}
