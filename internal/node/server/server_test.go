package server

import (
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/observe"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/status"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func newProcess(t *testing.T) *process.Process {
	t.Helper()
	dir := testenv.Memory(t) // short enough for a socket
	c := &config.Node{Node: "a", State: dir + "/state", Run: dir + "/run", Members: []config.Member{{Name: "a"}, {Name: "b"}}}
	p, err := process.New(process.Options{Config: c, Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	p.Ctx = t.Context()
	t.Cleanup(p.Work.Wait)
	return p
}

func TestAdminSocketIsPrivateAndExclusive(t *testing.T) {
	p := newProcess(t)
	stop, err := ListenAdmin(p, http.NotFoundHandler())
	if err != nil {
		t.Fatal(err)
	}
	defer stop()
	if info, err := os.Stat(api.AdminSocket(p.Config.Run)); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the socket is %v: %v", info, err)
	}
	if _, err := ListenAdmin(p, http.NotFoundHandler()); !errors.Is(err, process.ErrRefused) {
		t.Errorf("a second agent got %v", err)
	}
}

func TestNonMembersMayOnlyListAndJoin(t *testing.T) {
	handler := membersOnly(newProcess(t), http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	for _, c := range []struct {
		from, path string
		want       int
	}{
		{"b", transport.PathPropose, http.StatusOK},
		{"new", transport.PathPropose, http.StatusForbidden},
		{"new", transport.PathMembers, http.StatusOK},
		{"new", transport.PathJoin, http.StatusOK},
	} {
		w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodPost, c.path, nil)
		r.TLS = &tls.ConnectionState{PeerCertificates: []*x509.Certificate{{Subject: pkix.Name{CommonName: c.from}}}}
		handler.ServeHTTP(w, r)
		if w.Code != c.want {
			t.Errorf("%s from %s: status %d, want %d", c.path, c.from, w.Code, c.want)
		}
	}
}

func TestOnlyHealthChecksNeedNoToken(t *testing.T) {
	p := newProcess(t)
	p.Timing = cluster.Timing{Heartbeat: time.Minute}
	obs := observe.New(p.Self, p.Config.State, p.Alarms, p.Log)
	obs.RecordEvent(cluster.PostgresSeen{Postgres: cluster.Postgres{Running: true, Upstream: "b"}})
	obs.RecordView(cluster.View{Known: true})
	handler := (&healthServer{proc: p, obs: obs, status: &status.Reporter{}}).public("0123456789abcdef")
	for path, want := range map[string]int{"/replica": http.StatusOK, "/health": http.StatusOK, "/live": http.StatusOK,
		"/status": http.StatusUnauthorized, "/metrics": http.StatusUnauthorized} {
		w := httptest.NewRecorder()
		handler.ServeHTTP(w, httptest.NewRequest(http.MethodGet, path, nil))
		if w.Code != want {
			t.Errorf("%s: status %d, want %d", path, w.Code, want)
		}
	}
}

func TestReplyTellsARejectedConfigurationApart(t *testing.T) {
	for err, want := range map[error]int{nil: http.StatusOK, errors.New("no quorum"): http.StatusServiceUnavailable,
		fmt.Errorf("%w: bad key", process.ErrConfig): http.StatusUnprocessableEntity} {
		w := httptest.NewRecorder()
		Reply(w, struct{}{}, err)
		if w.Code != want {
			t.Errorf("%v: status %d, want %d", err, w.Code, want)
		}
	}
}
