package proxy

import (
	"fmt"
	"net/http"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/holdfast-db/holdfast/internal/infra/bearer"
)

type metrics struct {
	registry             *prometheus.Registry
	connections, refused *prometheus.CounterVec
}

func newMetrics(p *proxy) metrics {
	opts := func(name, help string) prometheus.Opts {
		return prometheus.Opts{Name: "holdfast_proxy_" + name, Help: help, ConstLabels: prometheus.Labels{"cluster": p.o.Config.Cluster}}
	}
	m := metrics{registry: prometheus.NewRegistry(),
		connections: prometheus.NewCounterVec(prometheus.CounterOpts(opts("connections_total", "Connections accepted.")), []string{"port"}),
		refused:     prometheus.NewCounterVec(prometheus.CounterOpts(opts("refused_total", "Connections that the proxy refused before a login.")), []string{"reason"}),
	}
	for _, reason := range []string{"hold_timeout", "max_waiting", "max_connections", "invalid", "idle", "trust"} {
		m.refused.WithLabelValues(reason) // so that increase() sees the first one
	}
	gauge := func(o prometheus.Opts, value func(routerState) int) {
		m.registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts(o), func() float64 { return float64(value(p.router.state())) }))
	}
	counter := func(o prometheus.Opts, value func() int) {
		m.registry.MustRegister(prometheus.NewCounterFunc(prometheus.CounterOpts(o), func() float64 { return float64(value()) }))
	}
	m.registry.MustRegister(m.connections, m.refused)
	gauge(opts("healthy", "1 if new connections reach the primary, its agent is heard, and the pool serves its clients."), func(s routerState) int { return flag(p.unhealthy(s) == "") })
	gauge(opts("epoch", "The highest epoch seen."), func(s routerState) int { return int(s.top.term.Epoch) })
	gauge(opts("members", "Members of the cluster."), func(s routerState) int { return len(s.top.members.Hosts) })
	gauge(opts("agents_connected", "Members whose agents are heard."), func(s routerState) int { return len(s.connected) })
	gauge(opts("draining", "1 during a switchover or restart of the primary."), func(s routerState) int { return flag(s.top.drain != 0) })
	gauge(opts("clients", "Clients of the unpooled ports."), func(routerState) int { return int(p.clients.used.Load()) })
	gauge(opts("max_clients", "The limit of clients."), func(routerState) int { return int(p.clients.limit) })
	gauge(opts("waiting", "Clients of the unpooled ports that are held."), func(routerState) int { return int(p.waiting.used.Load()) })
	for _, kind := range []portKind{portWrite, portRead, portPooled} {
		o := opts("sessions", "Connections to Postgres.")
		o.ConstLabels["port"] = string(kind)
		gauge(o, func(s routerState) int { return s.sessions[kind] })
	}
	counter(opts("resets_total", "Connections reset because their server was deposed, removed, unreachable or lagging."), func() int { return p.router.state().resets })
	if p.pool != nil {
		gauge(opts("pooler_up", "Always 1: the pool is part of the proxy."), func(routerState) int { return 1 })
		counter(opts("pooler_restarts_total", "Always 0: the pool is part of the proxy."), func() int { return 0 })
		gauge(opts("pool_budget", "Server connections that the pool may have, across roles and databases."), func(routerState) int { return p.pool.Status().Budget })
		gauge(opts("pool_clients", "Clients of the pooled port."), func(routerState) int { return p.pool.Status().Clients })
		gauge(opts("pool_waiting", "Pooled clients that wait for a server connection."), func(routerState) int { return p.pool.Status().Waiting })
		gauge(opts("pool_pinned", "Pooled clients that hold state which cannot move to another server connection."), func(routerState) int { return p.pool.Status().Pinned })
		counter(opts("pool_timeouts_total", "Pooled clients that waited for hold_timeout, or gave up waiting."), func() int { return p.pool.Status().Timeouts })
		counter(opts("pool_refused_total", "Pooled logins refused for another reason than a wrong password."), func() int { return p.pool.Status().Refused })
		counter(opts("pool_password_failures_total", "Pooled logins with a wrong password or role."), func() int { return p.pool.Status().FailedLogins })
		counter(opts("pool_handovers_total", "Server connections that were reset for another client."), func() int { return p.pool.Status().Resets })
		m.registry.MustRegister(
			prometheus.NewGaugeFunc(prometheus.GaugeOpts(opts("certificate_expiry_timestamp_seconds", "When the pooled port's certificate, or one in its chain, expires.")),
				func() float64 { return float64(p.certificate.expiry().Unix()) }),
			prometheus.NewGaugeFunc(prometheus.GaugeOpts(opts("pool_longest_wait_seconds", "How long the first pooled client in the queue has waited.")),
				func() float64 { return p.pool.Status().LongestWait.Seconds() }),
			prometheus.NewCounterFunc(prometheus.CounterOpts(opts("pool_wait_seconds_total", "Time that pooled transactions waited before they began.")),
				func() float64 { return p.pool.Status().Waited.Seconds() }))
	}
	return m
}

func flag(on bool) int {
	if on {
		return 1
	}
	return 0
}

// routes serves the health checks to everybody. The token guards the details.
func (p *proxy) routes() http.Handler {
	mux := http.NewServeMux()
	check := func(path string, problem func() string) {
		mux.HandleFunc(path, func(w http.ResponseWriter, r *http.Request) {
			switch text := problem(); {
			case text == "":
				fmt.Fprintln(w, "ok")
			case bearer.Allows(p.o.HTTPToken, r):
				http.Error(w, text, http.StatusServiceUnavailable)
			default:
				http.Error(w, "unavailable", http.StatusServiceUnavailable)
			}
		})
	}
	check("/health", func() string { return p.unhealthy(p.router.state()) })
	check("/live", func() string { p.router.state(); return "" })
	check("/ready", p.notReady)
	mux.Handle("/metrics", bearer.Require(p.o.HTTPToken, promhttp.HandlerFor(p.metrics.registry, promhttp.HandlerOpts{})))
	return mux
}

// notReady says why a load balancer should avoid this proxy. A failover is no reason, because
// holding connections is the proxy's job.
func (p *proxy) notReady() string {
	switch s := p.router.state(); {
	case p.leaving.Load():
		return "shutting down"
	case !p.started.Load():
		return "starting: " + p.problem(s)
	case len(s.connected) == 0:
		return "no agent is reachable"
	}
	return ""
}
