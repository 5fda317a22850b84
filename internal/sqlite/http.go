package sqlite

import (
	"context"
	"crypto/subtle"
	"encoding/json"
	"fmt"
	"io/fs"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

var alarmNames = []string{
	replica.AlarmBucket, replica.AlarmLag, replica.AlarmUnrestorable, replica.AlarmNoPrimary, replica.AlarmStandby, replica.AlarmNoRole,
	replica.AlarmUnwritable, replica.AlarmFailover, replica.AlarmExclusive, replica.AlarmWAL, replica.AlarmWriteLock, replica.AlarmNotify,
	replica.AlarmApplication,
}

// Health is the body of /health.
type Health struct {
	Role   string          `json:"role"`
	Epoch  uint64          `json:"epoch"`
	TXID   uint64          `json:"txid"`
	Lag    float64         `json:"lag_seconds"`
	Alarms []replica.Alarm `json:"alarms"`

	// On a primary, some standby would take over. On a standby, this one would.
	FailoverReady  bool   `json:"failover_ready"`
	FailoverReason string `json:"failover_ready_reason,omitempty"`
	// WaitingFor says why a host with a complete file and no alarm is not healthy yet.
	WaitingFor string `json:"waiting_for,omitempty"`

	ready     bool // a primary's first upload is verified, or a standby's file is complete
	writable  bool
	restoring bool        // a standby downloads the whole database, and has met no error
	relayed   bool        // a standby has raised bucket_unreachable for a primary that it hears
	looping   bool        // the application keeps exiting
	primary   string      // the host that a standby follows
	standbys  standbyView // of a primary
}

func starting() Health { return Health{Role: roleStarting, FailoverReason: "it is starting"} }

func (h *Health) raise(name string, cause error) {
	h.Alarms = append(h.Alarms, replica.Alarm{Name: name, Message: cause.Error()})
}

func (h *Health) has(name string) bool {
	return slices.ContainsFunc(h.Alarms, func(a replica.Alarm) bool { return a.Name == name })
}

// healthy is about this host, so a missing standby or a dead receiver does not count.
func (h *Health) healthy() bool {
	return h.ready && h.WaitingFor == "" && !slices.ContainsFunc(h.Alarms, func(a replica.Alarm) bool {
		return a.Name != replica.AlarmFailover && a.Name != replica.AlarmNotify
	})
}

func (n *node) currentHealth() Health {
	h := (*n.health.Load())()
	h.Alarms = append([]replica.Alarm{}, h.Alarms...)
	n.amendStarting(&h)
	n.notices.amend(&h)
	return h
}

// serve opens the control socket and the monitoring port, and logs alarms.
func (n *node) serve(ctx context.Context) (stop func(), err error) {
	stopMonitoring := func() {}
	if n.Listen != "" {
		address, err := net.ResolveTCPAddr("tcp", n.Listen)
		if err != nil {
			return nil, invalid("--listen: %w; write it like 127.0.0.1:7481", err)
		}
		if !address.IP.IsLoopback() && n.Token == "" {
			return nil, invalid("--listen %s is not a loopback address, so it needs --token-file", n.Listen)
		}
		if stopMonitoring, err = serveHTTP(ctx, address.String(), n.monitoringRoutes()); err != nil {
			return nil, err
		}
	}
	control := http.NewServeMux()
	control.HandleFunc("POST /promote", func(w http.ResponseWriter, r *http.Request) {
		var request promotionRequest
		if err := json.NewDecoder(r.Body).Decode(&request); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		_ = json.NewEncoder(w).Encode(n.submitPromotion(r, request))
	})
	control.HandleFunc("POST "+notifyTestRoute, func(w http.ResponseWriter, r *http.Request) { _ = json.NewEncoder(w).Encode(n.testNotifications(r)) })
	stopControl, err := n.dir.serveControl(ctx, control)
	if err != nil {
		stopMonitoring()
		return nil, fmt.Errorf("create the control file: %w", err)
	}
	stopLog := background(ctx, n.logAlarms)
	return func() { stopLog(); stopControl(); stopMonitoring() }, nil
}

func serveHTTP(ctx context.Context, address string, routes http.Handler) (stop func(), err error) {
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	server := newServer(routes)
	go func() { _ = server.Serve(listener) }()
	return func() {
		stopServer(ctx, server)
		_ = listener.Close() // Serve may not have begun
	}, nil
}

func newServer(routes http.Handler) *http.Server {
	return &http.Server{Handler: routes, ReadHeaderTimeout: requestTimeout, IdleTimeout: 2 * time.Minute}
}

func stopServer(ctx context.Context, server *http.Server) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	_ = server.Shutdown(ctx)
	_ = server.Close()
}

func (n *node) monitoringRoutes() http.Handler {
	authorized := func(r *http.Request) bool {
		return n.Token == "" || subtle.ConstantTimeCompare([]byte(r.Header.Get("Authorization")), []byte("Bearer "+n.Token)) == 1
	}
	probe := func(ok func(*Health) bool) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			h := n.currentHealth()
			w.Header().Set("Content-Type", "application/json")
			if !ok(&h) {
				w.WriteHeader(http.StatusServiceUnavailable)
			}
			if authorized(r) {
				_ = json.NewEncoder(w).Encode(h)
			}
		}
	}
	registry := prometheus.NewRegistry()
	registry.MustRegister(prometheus.CollectorFunc(n.collect))
	metrics := promhttp.HandlerFor(registry, promhttp.HandlerOpts{DisableCompression: true})
	mux := http.NewServeMux()
	mux.Handle("/health", probe((*Health).healthy))
	mux.Handle("/primary", probe(func(h *Health) bool { return h.writable }))
	if n.PeerAddress != "" {
		mux.HandleFunc("POST "+promiseRoute, n.servePromise)
	}
	mux.HandleFunc("GET /metrics", func(w http.ResponseWriter, r *http.Request) {
		if !authorized(r) {
			w.Header().Set("WWW-Authenticate", "Bearer")
			http.Error(w, "missing or wrong bearer token", http.StatusUnauthorized)
			return
		}
		metrics.ServeHTTP(w, r)
	})
	return mux
}

func (n *node) collect(out chan<- prometheus.Metric) {
	h := n.currentHealth()
	labels := prometheus.Labels{"replica": strings.ToValidUTF8(n.replica.URL(), "?")}
	gauge := func(name, help string, value float64) {
		out <- prometheus.MustNewConstMetric(prometheus.NewDesc("holdfast_sqlite_"+name, help, nil, labels), prometheus.GaugeValue, value)
	}
	flag := map[bool]float64{true: 1}
	gauge("healthy", "1 if /health returns 200.", flag[h.healthy()])
	gauge("primary", "1 if this host accepts writes.", flag[h.writable])
	gauge("failover_ready", "On a primary, 1 if a standby would take over by itself. On a standby, 1 if it would.", flag[h.FailoverReady])
	gauge("epoch", "The epoch that this host writes or follows.", float64(h.Epoch))
	gauge("txid", "The last transaction read back from the bucket, or applied to the standby.", float64(h.TXID))
	gauge("lag_seconds", "How far the bucket is behind the primary, or the standby behind the bucket.", h.Lag)
	gauge("local_bytes", "Size of the state directory, including files that wait for upload.", float64(n.stateSize()))
	for _, name := range alarmNames {
		labels["alarm"] = name
		gauge("alarm", "1 while the alarm is raised.", flag[h.has(name)])
	}
}

func (n *node) logAlarms(ctx context.Context) {
	var before Health
	every(ctx, 500*time.Millisecond, func() {
		now := n.currentHealth()
		for _, a := range now.Alarms {
			if !before.has(a.Name) {
				n.Log.Error("alarm raised", "alarm", a.Name, "error", a.Message)
			}
		}
		for _, a := range before.Alarms {
			if !now.has(a.Name) {
				n.Log.Info("alarm cleared", "alarm", a.Name)
			}
		}
		before = now
	})
}

// stateSize returns the bytes in the state directories.
func (n *node) stateSize() (bytes int64) {
	dir := n.dir.path("")
	if n.directory != nil {
		dir = filepath.Dir(n.Path)
	}
	_ = filepath.Walk(dir, func(_ string, info fs.FileInfo, _ error) error {
		if info != nil && info.Mode().IsRegular() {
			bytes += info.Size()
		}
		return nil
	})
	return bytes
}
