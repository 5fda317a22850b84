package status

import (
	"net/http"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/backup"
)

// metricSources run at every scrape. They must not wait for I/O.
var metricSources = []func(*Reporter, api.Local, metrics){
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

// MetricsHandler serves this node's metrics in the Prometheus format.
func (r *Reporter) MetricsHandler() http.Handler {
	registry := prometheus.NewRegistry()
	registry.MustRegister(collector{r})
	return promhttp.HandlerFor(registry, promhttp.HandlerOpts{})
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
type collector struct{ r *Reporter }

// Describe sends nothing, because the set of metrics depends on the node's state.
func (collector) Describe(chan<- *prometheus.Desc) {}

// Collect reports the current values.
func (c collector) Collect(ch chan<- prometheus.Metric) {
	l := c.r.Local()
	if c.r.Notifications != nil {
		c.r.Notifications.scrapedAt.Store(time.Now().Unix())
	}
	for _, source := range metricSources {
		source(c.r, l, metrics{cluster: c.r.proc.Config.Cluster, node: c.r.proc.Config.Node, samples: ch})
	}
}

func alarmMetrics(_ *Reporter, l api.Local, m metrics) {
	for _, kind := range alarm.OfMembers(nil) {
		_, on := l.Alarms[kind]
		m.flag("alarm", "1 while the alarm of this kind is active.", on, "kind", string(kind))
	}
}

func clusterMetrics(_ *Reporter, l api.Local, m metrics) {
	_, cut := l.Alarms[alarm.NoQuorum]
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

func postgresMetrics(_ *Reporter, l api.Local, m metrics) {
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

func archiveMetrics(_ *Reporter, l api.Local, m metrics) {
	st := l.Archive
	m.flag("archive_enabled", "1 if this node has archive.url or an archive_command.", st.URL != "" || st.Command)
	if st.URL == "" {
		return
	}
	m.flag("backup_running", "1 while this node takes a base backup.", st.Job != nil && st.Job.Op == backup.OpBackup)
	if st.LagSeconds == nil {
		return
	}
	unix := func(t time.Time) float64 { return float64(max(t.Unix(), 0)) }
	m.value("archive_lag_seconds", "Age of the oldest write that is not in the archive yet.", *st.LagSeconds)
	m.value("archive_lag_bytes", "WAL that the commit quorum holds and the archive does not.", float64(st.LagBytes))
	m.value("archive_gaps", "Number of gaps in the retained WAL.", float64(st.Gaps))
	m.value("backups", "Number of restorable base backups.", float64(st.Backups))
	m.value("backup_last_timestamp_seconds", "Unix time at which the newest base backup finished; 0 if there is none.", unix(st.LastBackup))
	m.value("backup_last_verified_timestamp_seconds", "Unix time of the last successful verification; 0 if there is none.", unix(st.LastVerified))
	if st.CopyURL != "" {
		m.value("archive_copy_timestamp_seconds", "Unix time up to which archive.copy_to is complete; 0 before the first copy.", unix(st.LastCopy))
	}
}

func pageMetrics(_ *Reporter, l api.Local, m metrics) {
	st := l.Pages
	if st == nil {
		return
	}
	m.value("page_check_last_timestamp_seconds", "Unix time at which the last complete page check ended; 0 if this data directory has had none.", float64(max(st.Last.Ended.Unix(), 0)))
	m.flag("page_check_running", "1 while this node checks its pages.", st.Running)
	m.value("damaged_relations", "Number of relation files with known damage on this node.", float64(len(st.Damage)))
	m.value("damage_found_total", "Damaged relation files that this node has ever found, including repaired ones.", float64(st.Found))
}

func readinessMetrics(r *Reporter, l api.Local, m metrics) {
	obstacle, _ := r.readiness.verdict()
	m.flag("failover_ready", "1 if writes would resume automatically after the loss of the primary; `holdfast status` gives the reason for 0.", obstacle == "")
	if l.Replay == nil {
		return
	}
	m.value("commit_delay_seconds", "How long replay.throttle_commits delays each commit.", l.Replay.CommitDelay)
	if l.Replay.Seconds != nil {
		m.value("replay_backlog_seconds", "Time that this standby needs to replay the WAL that it has; absent if unknown.", *l.Replay.Seconds)
	}
}

func diskMetrics(_ *Reporter, l api.Local, m metrics) {
	for _, v := range l.Disks {
		m.value("disk_size_bytes", "Size of the file system, without the blocks reserved for root.", float64(v.Size), "volume", v.Name)
		m.value("disk_free_bytes", "Space that Postgres can still use.", float64(v.Free), "volume", v.Name)
		if v.DaysUntilFull != nil {
			m.value("disk_until_full_seconds", "Forecast time until the file system is full; absent while usage is not growing.", *v.DaysUntilFull*86400, "volume", v.Name)
		}
	}
}

func certificateMetrics(_ *Reporter, l api.Local, m metrics) {
	for _, c := range l.Certificates {
		m.value("certificate_expiry_timestamp_seconds", "Unix time at which the certificate expires.", float64(c.Expires.Unix()), "kind", string(c.Kind))
	}
}

func hookMetrics(r *Reporter, _ api.Local, m metrics) {
	if r.sources.Hook != nil {
		m.value("hook_failures_total", "Runs of the role-change hook that failed or timed out.", float64(r.sources.Hook.Failures()))
	}
}

func zoneMetrics(_ *Reporter, l api.Local, m metrics) {
	m.flag("cross_zone_commits", "1 if commits wait for a standby outside the primary's zone.", l.ClusterState.CommitsLeaveZone())
}

func settingsMetrics(_ *Reporter, l api.Local, m metrics) {
	m.flag("pending_restart", "1 if a setting or an installed PostgreSQL version waits for a restart.", len(l.Settings.Pending()) > 0)
}
