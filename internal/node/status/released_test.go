package status

import (
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

// These metrics need an archive, a degraded cluster or a filling disk. TestStatusAndMetrics in
// e2e/compat has the others.
func TestReleasedConditionalMetrics(t *testing.T) {
	l := api.Local{
		Known:        true,
		ClusterState: cluster.ClusterState{Degraded: cluster.Degraded{LSN: 1, Wall: 1}},
		Archive:      api.ArchiveStatus{URL: "file:///archive", CopyURL: "file:///copy", LagSeconds: new(1.0)},
		MemberReport: api.MemberReport{Disks: []api.Volume{{Name: "wal", DaysUntilFull: new(1.0)}}},
	}
	registry := prometheus.NewRegistry()
	registry.MustRegister(prometheus.CollectorFunc(func(samples chan<- prometheus.Metric) {
		for _, source := range []func(*Reporter, api.Local, metrics){clusterMetrics, archiveMetrics, diskMetrics} {
			source(nil, l, metrics{cluster: "test", node: "a", samples: samples})
		}
	}))
	w := httptest.NewRecorder()
	promhttp.HandlerFor(registry, promhttp.HandlerOpts{}).ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/metrics", nil))
	released.Keeps(t, "output/metrics-conditional.txt", released.Series(w.Body.String(), "cluster", "node"))
}
