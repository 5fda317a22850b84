package node

import (
	"crypto/subtle"
	"fmt"
	"net"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
)

// listenHTTP opens what load balancers and monitoring ask. /primary, /replica and
// /health answer everybody by their status code and one word; /metrics and
// /status need the token where others can reach the address.
func (a *agent) listenHTTP() (func(), error) {
	if a.c.HTTPOff() {
		return func() {}, nil
	}
	token, err := ReadToken(a.c.HTTP)
	if err != nil {
		return nil, err
	}
	var lc net.ListenConfig
	l, err := lc.Listen(a.ctx, "tcp", a.c.HTTP.Listen)
	if err != nil {
		return nil, fmt.Errorf("listen on http.listen: %w", err)
	}
	s := &http.Server{Handler: a.public(token), ReadHeaderTimeout: firstByteWithin}
	a.work.Go(func() { _ = s.Serve(l) })
	return func() { _ = s.Close() }, nil
}

// ReadToken reads the token that /metrics and /status need; empty: none.
func ReadToken(c config.HTTP) (string, error) {
	if c.Token == "" {
		return "", nil
	}
	b, err := os.ReadFile(c.Token)
	if err != nil {
		return "", fmt.Errorf("read the HTTP token: %w", err)
	}
	token := strings.TrimSpace(string(b))
	if len(token) < 16 {
		return "", fmt.Errorf("the token in %s is too short: use at least 16 characters, for example from `openssl rand -hex 16`", c.Token)
	}
	return token, nil
}

func (a *agent) public(token string) http.Handler {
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
	say("/primary", func() (bool, string) { return a.isPrimary(), a.word() })
	say("/replica", func() (bool, string) { return a.isReplica(), a.word() })
	say("/health", func() (bool, string) { return a.isHealthy(), a.word() })
	guard := func(h http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			given := strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")
			if token != "" && subtle.ConstantTimeCompare([]byte(given), []byte(token)) != 1 {
				http.Error(w, "missing or wrong token: send Authorization: Bearer TOKEN", http.StatusUnauthorized)
				return
			}
			h.ServeHTTP(w, r)
		})
	}
	mux.Handle("/status", guard(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { reply(w, a.status(r.Context()), nil) })))
	reg := prometheus.NewRegistry()
	reg.MustRegister(newCollector(a))
	mux.Handle("/metrics", guard(promhttp.HandlerFor(reg, promhttp.HandlerOpts{})))
	return mux
}

// alive says whether the core has taken a step lately.
func (a *agent) alive() bool { return time.Since(a.steppedAt) < 10*a.timing.Heartbeat }

func (a *agent) isPrimary() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.alive() && a.view.Open && a.pg.Running && a.pg.Primary && a.pg.DoorOpen
}

func (a *agent) isReplica() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.alive() && a.pg.Running && !a.pg.Primary && a.pg.Upstream != ""
}

func (a *agent) isHealthy() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.alive() && a.view.Known && (a.member.Witness || a.pg.Running)
}

// word is the role in one word.
func (a *agent) word() string {
	switch {
	case a.member.Witness:
		return "witness"
	case a.isPrimary():
		return "primary"
	case a.isReplica():
		return "replica"
	}
	return "neither"
}

// collector gives the metrics of one node, as of the moment they are asked for.
type collector struct {
	a       *agent
	metrics []metric
}

type metric struct {
	desc  *prometheus.Desc
	kind  prometheus.ValueType
	value func(Local) (float64, bool)
}

func newCollector(a *agent) *collector {
	c := &collector{a: a}
	labels := prometheus.Labels{"cluster": a.c.Cluster, "node": a.c.Node}
	add := func(name, help string, value func(Local) (float64, bool)) {
		kind := prometheus.GaugeValue
		if strings.HasSuffix(name, "_total") {
			kind = prometheus.CounterValue
		}
		c.metrics = append(c.metrics, metric{prometheus.NewDesc("holdfast_"+name, help, nil, labels), kind, value})
	}
	flag := func(f func(Local) bool) func(Local) (float64, bool) {
		return func(l Local) (float64, bool) {
			if f(l) {
				return 1, true
			}
			return 0, true
		}
	}
	known := func(f func(Local) float64) func(Local) (float64, bool) {
		return func(l Local) (float64, bool) { return f(l), l.Known }
	}
	add("up", "1 if the agent can read the cluster state from Raft.", flag(func(l Local) bool {
		_, cut := l.Alarms[cluster.AlarmNoRegister.String()]
		return l.Known && !cut
	}))
	add("primary_open", "1 if this node is the primary and accepts writes.", flag(func(l Local) bool { return l.Open }))
	add("register_leader", "1 if this node is the Raft leader.", flag(func(l Local) bool { return l.Leads }))
	add("paused", "1 if automatic failover and degrading to asynchronous replication are paused.", known(func(l Local) float64 {
		if l.Register.Paused {
			return 1
		}
		return 0
	}))
	add("epoch", "Current epoch; increases with every primary election.", known(func(l Local) float64 { return float64(l.Register.Epoch) }))
	add("timeline", "Timeline of the elected primary.", known(func(l Local) float64 { return float64(l.Register.Timeline) }))
	add("sync_members", "Number of synchronous standbys; 0 means asynchronous replication.", known(func(l Local) float64 { return float64(len(l.Register.S)) }))
	add("sync_needed", "Number of standby acknowledgements that a commit requires.", known(func(l Local) float64 { return float64(l.Register.K) }))
	add("degraded", "1 if there is no synchronous standby and therefore no automatic failover.", known(func(l Local) float64 {
		if len(l.Register.S) == 0 {
			return 1
		}
		return 0
	}))
	add("degraded_since_timestamp_seconds", "Unix time at which replication degraded to asynchronous.", func(l Local) (float64, bool) {
		return l.Register.Degraded.Wall.Seconds(), l.Known && len(l.Register.S) == 0 && l.Register.Degraded.Wall != 0
	})
	add("degraded_lsn_bytes", "LSN at which replication degraded to asynchronous.", func(l Local) (float64, bool) {
		return float64(l.Register.Degraded.LSN), l.Known && len(l.Register.S) == 0
	})
	add("postgres_running", "1 if Postgres is running.", flag(func(l Local) bool { return l.Postgres.Running }))
	add("wal_end_bytes", "LSN of the end of the WAL flushed on this node.", func(l Local) (float64, bool) { return float64(l.Postgres.End), l.Postgres.Exists })
	add("wal_replayed_bytes", "LSN up to which this standby has replayed WAL.", func(l Local) (float64, bool) {
		return float64(l.Postgres.Replayed), l.Postgres.Exists && !l.Postgres.Primary
	})
	add("slot_wal_bytes", "Largest amount of WAL retained by one replication slot on this node.", func(l Local) (float64, bool) {
		var most int64
		for _, s := range l.Postgres.Slots {
			most = max(most, s.Kept)
		}
		return float64(most), l.Postgres.Running
	})
	add("lowered_commits", "Number of roles, databases and subscriptions with a lowered synchronous_commit; a failover may lose their commits.", func(l Local) (float64, bool) {
		return float64(len(l.Lowered)), l.Postgres.Running && l.Postgres.Primary
	})
	add("epoch_changes_total", "Epoch changes since the agent started: failovers, switchovers and re-elections of the same primary.", func(l Local) (float64, bool) { return float64(l.Seen), true })
	return c
}

var alarmLabels = []string{"kind"}

// Describe implements prometheus.Collector.
func (c *collector) Describe(ch chan<- *prometheus.Desc) {
	for _, m := range c.metrics {
		ch <- m.desc
	}
}

// Collect implements prometheus.Collector.
func (c *collector) Collect(ch chan<- prometheus.Metric) {
	l := c.a.local()
	for _, m := range c.metrics {
		if v, ok := m.value(l); ok {
			ch <- prometheus.MustNewConstMetric(m.desc, m.kind, v)
		}
	}
	desc := prometheus.NewDesc("holdfast_alarm", "1 while the alarm of this kind is active.", alarmLabels,
		prometheus.Labels{"cluster": c.a.c.Cluster, "node": c.a.c.Node})
	for _, k := range cluster.Alarms() {
		v := 0.0
		if _, on := l.Alarms[k.String()]; on {
			v = 1
		}
		ch <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, v, k.String())
	}
}
