package sqlite

import (
	"context"
	"encoding/json"
	"fmt"
	"io/fs"
	"net/http"
	"path/filepath"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/infra/bearer"
	"github.com/holdfast-db/holdfast/internal/sqlite/health"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/link"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sqlite/standby"
)

// serve opens the control socket, the monitoring port and the link, and logs alarms.
func (n *node) serve(ctx context.Context) (stop func(), err error) {
	if err := n.openPorts(ctx); err != nil {
		return nil, err
	}
	control := http.NewServeMux()
	control.HandleFunc("POST /promote", func(w http.ResponseWriter, r *http.Request) {
		var request standby.Request
		if err := json.NewDecoder(r.Body).Decode(&request); err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}
		_ = json.NewEncoder(w).Encode(n.submitPromotion(r, request))
	})
	control.HandleFunc("POST "+notifyTestRoute, func(w http.ResponseWriter, r *http.Request) {
		_ = json.NewEncoder(w).Encode(n.host.Notices.Test(r.Context(), n.host.Dir.Owner.Host))
	})
	n.addCommands(control)
	stopControl, err := n.host.Dir.ServeControl(ctx, control)
	if err != nil {
		return nil, fmt.Errorf("create the control file: %w", err)
	}
	stopLog := routine.Background(ctx, n.logAlarms)
	return func() { stopLog(); stopControl() }, nil
}

func (n *node) monitoringRoutes(links http.Handler) http.Handler {
	probe := func(ok func(*health.Health) bool) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			h := n.health()
			w.Header().Set("Content-Type", "application/json")
			if !ok(&h) {
				w.WriteHeader(http.StatusServiceUnavailable)
			}
			if bearer.Allows(n.host.Token, r) {
				_ = json.NewEncoder(w).Encode(h)
			}
		}
	}
	registry := prometheus.NewRegistry()
	registry.MustRegister(prometheus.CollectorFunc(n.collect))
	metrics := promhttp.HandlerFor(registry, promhttp.HandlerOpts{DisableCompression: true})
	mux := http.NewServeMux()
	mux.Handle("/health", probe((*health.Health).Healthy))
	mux.Handle("/primary", probe(func(h *health.Health) bool { return h.Writable }))
	mux.Handle("GET "+link.Route, links)
	private := func(serve http.HandlerFunc) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			if !bearer.Allows(n.host.Token, r) {
				w.Header().Set("WWW-Authenticate", "Bearer")
				http.Error(w, "missing or wrong bearer token", http.StatusUnauthorized)
				return
			}
			serve(w, r)
		}
	}
	mux.Handle("GET /metrics", private(metrics.ServeHTTP))
	mux.Handle("POST "+syncRoute, private(n.serveSync))
	return mux
}

func (n *node) collect(out chan<- prometheus.Metric) {
	h := n.health()
	labels := prometheus.Labels{"replica": strings.ToValidUTF8(n.host.Replica.URL(), "?")}
	gauge := func(name, help string, value float64) {
		out <- prometheus.MustNewConstMetric(prometheus.NewDesc("holdfast_sqlite_"+name, help, nil, labels), prometheus.GaugeValue, value)
	}
	flag := map[bool]float64{true: 1}
	gauge("healthy", "1 if /health returns 200.", flag[h.Healthy()])
	gauge("primary", "1 if this host accepts writes.", flag[h.Writable])
	gauge("failover_ready", "On a primary, 1 if a standby would take over by itself. On a standby, 1 if it would.", flag[h.FailoverReady])
	gauge("synchronous", "On a primary, 1 if commits wait for a standby. On a standby, 1 if they wait for this one.", flag[h.Synchronous])
	gauge("epoch", "The epoch that this host writes or follows.", float64(h.Epoch))
	gauge("txid", "The last transaction read back from the bucket, or applied to the standby.", float64(h.TXID))
	gauge("lag_seconds", "How far the bucket is behind the primary, or the standby behind the bucket.", h.Lag)
	gauge("local_bytes", "Size of the state directory, including files that wait for upload.", float64(n.stateSize()))
	for _, name := range alarm.SQLite.Kinds {
		labels["alarm"] = string(name)
		gauge("alarm", "1 while the alarm is raised.", flag[h.Has(name)])
	}
}

func (n *node) logAlarms(ctx context.Context) {
	var before health.Health
	routine.Every(ctx, 500*time.Millisecond, func() {
		now := n.host.CurrentHealth()
		for _, a := range now.Alarms {
			if !before.Has(a.Name) {
				n.host.Log.Error("alarm raised", "alarm", a.Name, "error", a.Message)
			}
		}
		for _, a := range before.Alarms {
			if !now.Has(a.Name) {
				n.host.Log.Info("alarm cleared", "alarm", a.Name)
			}
		}
		before = now
	})
}

// stateSize returns the bytes in the state directories.
func (n *node) stateSize() (bytes int64) {
	dir := n.host.Path + layout.StateSuffix
	if n.host.Directory != nil {
		dir = filepath.Dir(n.host.Path)
	}
	_ = filepath.Walk(dir, func(_ string, info fs.FileInfo, _ error) error {
		if info != nil && info.Mode().IsRegular() {
			bytes += info.Size()
		}
		return nil
	})
	return bytes
}
