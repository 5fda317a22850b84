package server

import (
	"fmt"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/bearer"
	"github.com/holdfast-db/holdfast/internal/node/observe"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/status"
	"github.com/holdfast-db/holdfast/internal/node/store"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// healthServer serves load balancers and monitoring.
type healthServer struct {
	proc   *process.Process
	obs    *observe.Observations
	store  *store.Store
	status *status.Reporter
}

// ListenHealth serves load balancers and monitoring until stop is called. Anybody may use the
// health checks, which answer with a status code and one word. /metrics and /status need the
// token, if one is configured.
func ListenHealth(p *process.Process, obs *observe.Observations, state *store.Store, rep *status.Reporter) (stop func(), err error) {
	h := &healthServer{proc: p, obs: obs, store: state, status: rep}
	if h.proc.Config.HTTPOff() {
		return func() {}, nil
	}
	token, err := ReadToken(h.proc.Config.HTTP)
	if err != nil {
		return nil, err
	}
	var lc net.ListenConfig
	l, err := lc.Listen(h.proc.Ctx, "tcp", h.proc.Config.HTTP.Listen)
	if err != nil {
		return nil, fmt.Errorf("listen on http.listen: %w", err)
	}
	s := &http.Server{Handler: h.public(token), ReadHeaderTimeout: transport.FirstByteTimeout}
	h.proc.Work.Go(func() { _ = s.Serve(l) })
	return func() { _ = s.Close() }, nil
}

// ReadToken returns the token that /metrics and /status need, or "" if none is configured.
func ReadToken(c config.HTTP) (string, error) {
	if c.Token == "" {
		return "", nil
	}
	b, err := fileops.ReadLimited(c.Token, fileops.SmallFileLimit)
	if err != nil {
		return "", fmt.Errorf("read the HTTP token: %w", err)
	}
	token := strings.TrimSpace(string(b))
	if len(token) < 16 {
		return "", fmt.Errorf("the token in %s is too short: use at least 16 characters, for example from `openssl rand -hex 16`", c.Token)
	}
	return token, nil
}

func (h *healthServer) public(token string) http.Handler {
	mux := http.NewServeMux()
	say := func(path string, ok func() (bool, string)) {
		mux.HandleFunc(path, func(w http.ResponseWriter, _ *http.Request) {
			good, word := ok()
			if !good {
				w.WriteHeader(http.StatusServiceUnavailable)
			}
			_, _ = fmt.Fprintln(w, word)
		})
	}
	say("/primary", func() (bool, string) {
		l := h.status.Local()
		return h.isPrimary() && l.RefusesClients() == "", h.word()
	})
	say("/replica", func() (bool, string) { return h.isReplica(), h.word() })
	say("/health", func() (bool, string) { return h.isHealthy(), h.word() })
	say("/live", func() (bool, string) { return h.isLive(), h.word() })
	say("/ready", func() (bool, string) { return h.isReady(), h.word() })
	mux.Handle("/status", bearer.Require(token, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { Reply(w, h.status.Cluster(r.Context()), nil) })))
	mux.Handle("/metrics", bearer.Require(token, h.status.MetricsHandler()))
	return mux
}

// alive reports whether the core has taken a step lately.
func (h *healthServer) alive(v observe.Snapshot) bool {
	return time.Since(v.SteppedAt) < 10*h.proc.Timing.Heartbeat
}

func (h *healthServer) isPrimary() bool {
	v := h.obs.Latest()
	return h.alive(v) && v.AcceptsWrites()
}

func (h *healthServer) isReplica() bool {
	v := h.obs.Latest()
	return h.alive(v) && v.Postgres.Running && !v.Postgres.Primary && v.Postgres.Upstream != ""
}

func (h *healthServer) isHealthy() bool {
	v := h.obs.Latest()
	return h.alive(v) && v.Known && (h.proc.Member.Witness || v.Postgres.Running)
}

// stuckAfter is how long the event loop may stall before a supervisor should restart the agent.
const stuckAfter = 30 * time.Second

// isLive is also true during a bootstrap, a clone and a loss of quorum, which a restart would not help.
func (h *healthServer) isLive() bool {
	v := h.obs.Latest()
	return v.SteppedAt.IsZero() || time.Since(v.SteppedAt) < stuckAfter
}

// isReady reports whether this member does its whole job, so that another may be taken down.
func (h *healthServer) isReady() bool {
	switch {
	case h.proc.Member.Witness:
		return h.isHealthy()
	case h.isPrimary():
		return h.proc.Platform().PrimaryReady()
	case !h.isReplica() || !h.store.Votes():
		return false
	}
	v := h.obs.Latest()
	r := v.ClusterState
	return h.proc.Member.Reader || r.SameZoneSpare(h.proc.Self) || r.InS(cluster.Member{Node: h.proc.Self, Incarnation: v.Postgres.Incarnation})
}

// word returns the role in one word.
func (h *healthServer) word() string {
	switch {
	case h.proc.Member.Witness:
		return "witness"
	case h.isPrimary():
		return "primary"
	case h.isReplica():
		return "replica"
	}
	return "neither"
}
