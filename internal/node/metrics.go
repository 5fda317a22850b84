package node

import (
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/alarm"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

// metricSources run at every scrape. They must not wait for I/O.
var metricSources = []func(*reporter, api.Local, metrics){
	alarmMetrics,
	clusterMetrics,
	postgresMetrics,
	archiveMetrics,
	pageMetrics,
	readinessMetrics,
	diskMetrics,
	certificateMetrics,
	hookMetrics,
	zoneMetrics,
	settingsMetrics,
}

// metrics receives the samples of one scrape.
type metrics struct {
	cluster, node string
	samples       chan<- prometheus.Metric
}

// value reports holdfast_NAME: a counter if name ends in _total, otherwise a gauge. labels are
// pairs of name and value, added to cluster and node.
func (m metrics) value(name, help string, v float64, labels ...string) {
	kind := prometheus.GaugeValue
	if strings.HasSuffix(name, "_total") {
		kind = prometheus.CounterValue
	}
	all := prometheus.Labels{"cluster": m.cluster, "node": m.node}
	for i := 0; i+1 < len(labels); i += 2 {
		all[labels[i]] = strings.ToValidUTF8(labels[i+1], "?")
	}
	m.samples <- prometheus.MustNewConstMetric(prometheus.NewDesc("holdfast_"+name, help, nil, all), kind, v)
}

// flag reports a gauge that is 1 or 0.
func (m metrics) flag(name, help string, on bool, labels ...string) {
	v := 0.0
	if on {
		v = 1
	}
	m.value(name, help, v, labels...)
}

// collector implements prometheus.Collector for one node.
type collector struct{ r *reporter }

// Describe sends nothing, because the set of metrics depends on the node's state.
func (collector) Describe(chan<- *prometheus.Desc) {}

// Collect reports the current values.
func (c collector) Collect(ch chan<- prometheus.Metric) {
	l := c.r.local()
	if c.r.notify != nil {
		c.r.notify.scrapedAt.Store(time.Now().Unix())
	}
	for _, source := range metricSources {
		source(c.r, l, metrics{cluster: c.r.c.Cluster, node: c.r.c.Node, samples: ch})
	}
}

func alarmMetrics(_ *reporter, l api.Local, m metrics) {
	report := func(kind string) {
		_, on := l.Alarms[kind]
		m.flag("alarm", "1 while the alarm of this kind is active.", on, "kind", kind)
	}
	for _, k := range cluster.Alarms() {
		report(k.String())
	}
	for _, k := range alarm.Kinds() {
		report(k.String())
	}
}

func clusterMetrics(_ *reporter, l api.Local, m metrics) {
	_, cut := l.Alarms[cluster.AlarmNoQuorum.String()]
	m.flag("up", "1 if the agent can read the cluster state from Raft.", l.Known && !cut)
	m.flag("primary_open", "1 if this node is the primary and accepts writes.", l.Open && l.RefusesClients() == "")
	m.flag("register_leader", "1 if this node is the Raft leader.", l.Leads)
	m.value("epoch_changes_total", "Epoch changes since the agent started: failovers, switchovers and re-elections of the same primary.", float64(l.Seen))
	if !l.Known {
		return
	}
	r := l.ClusterState
	m.flag("paused", "1 if automatic failover and degrading to asynchronous replication are paused.", r.Paused)
	m.value("epoch", "Current epoch; increases with every primary election.", float64(r.Epoch))
	m.value("timeline", "Timeline of the elected primary.", float64(r.Timeline))
	m.value("sync_members", "Number of synchronous standbys; 0 means asynchronous replication.", float64(len(r.S)))
	m.value("sync_needed", "Number of standby acknowledgements that a commit requires.", float64(r.K))
	m.flag("degraded", "1 if there is no synchronous standby and therefore no automatic failover.", len(r.S) == 0)
	if len(r.S) > 0 {
		return
	}
	m.value("degraded_lsn_bytes", "LSN at which replication degraded to asynchronous.", float64(r.Degraded.LSN))
	if r.Degraded.Wall != 0 {
		m.value("degraded_since_timestamp_seconds", "Unix time at which replication degraded to asynchronous.", r.Degraded.Wall.Seconds())
	}
}

func postgresMetrics(_ *reporter, l api.Local, m metrics) {
	p := l.Postgres
	m.flag("postgres_running", "1 if Postgres is running.", p.Running)
	if p.Exists {
		m.value("wal_end_bytes", "LSN of the end of the WAL flushed on this node.", float64(p.End))
	}
	if p.Exists && !p.Primary {
		m.value("wal_replayed_bytes", "LSN up to which this standby has replayed WAL.", float64(p.Replayed))
	}
	if !p.Running {
		return
	}
	var most int64
	for _, s := range p.Slots {
		most = max(most, s.Kept)
	}
	m.value("slot_wal_bytes", "Largest amount of WAL retained by one replication slot on this node.", float64(most))
	if p.Primary {
		m.value("lowered_commits", "Number of roles, databases and subscriptions with a lowered synchronous_commit; a failover may lose their commits.", float64(len(l.Lowered)))
	}
}
