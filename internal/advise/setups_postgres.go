package advise

import (
	"slices"
	"strings"
)

const (
	degrades = "With both standbys down, it keeps writing on one copy. The mode `required` blocks commits."
	drbdNote = "Every restart is downtime. Run `holdfast check drbd` before you reboot a node."
)

func postgresSetups(n Needs) []setup {
	single, singleLab := []string{"pgbackrest"}, "pg-single"
	if n.Kubernetes {
		single, singleLab = []string{"cnpg"}, "cnpg-single"
	}
	volume := onVolume(setup{
		name: "pg-volume", title: "one Postgres instance on a network volume", software: single,
		path: commitPath{flushes: 1}, commit: cited("P", 3.66), lab: "pg-volume", labFailsOver: true,
	}, n).archivedBySegment(n, false)
	if n.Kubernetes {
		volume.lab = singleLab
	}
	local := setup{
		name: "pg-local", title: "one Postgres instance on a local disk, restored from backup after a failure", software: single,
		disk: Local, servers: 1, copies: 1, path: commitPath{flushes: 1}, manual: true,
		commit: cited("P", 1.10), downtime: restoreTime(n), lab: singleLab,
	}.archivedBySegment(n, true)
	drbd := setup{
		name: "pg-drbd", title: "one CloudNativePG instance on a Piraeus (DRBD) volume with two copies", software: []string{"cnpg", "drbd"},
		platform: onKubernetes, disk: Local, servers: 3, copies: 2, path: commitPath{flushes: 1, trips: 1, extraMs: 0.5},
		commit: cited("P", 1.10+0.8), hostLoss: cited("P", 0), downtime: cited("P", 107.5*second),
		burdens: n.drbdBurden(), notes: []string{drbdNote}, lab: "cnpg-single", labFailsOver: true,
	}.archivedBySegment(n, false)
	cnpg := setup{
		name: "cnpg", title: "three CloudNativePG instances on local disks, with commits that wait for a standby", software: []string{"cnpg"},
		platform: onKubernetes, disk: Local, servers: 3, copies: 3, path: quorumPath, switchover: true,
		commit: cited("P", 2.23), hostLoss: cited("P", 0), downtime: cited("P", 66*second), lab: "cnpg", labFailsOver: true,
		notes: []string{degrades, "Run two operator replicas, or a failover can take 300 s longer."},
	}.archivedBySegment(n, false)
	holdfast, patroni := holdfastCluster(n), patroniCluster(n)

	setups := []setup{volume, local, cnpg, replicatedOnVolumes(cnpg, cited("P", 4.85)), drbd}
	if n.HasDRBD || n.Databases > 0 && n.Databases <= fewDatabases {
		cnpg.burdens, holdfast.burdens, patroni.burdens = []burden{perDatabase}, append(holdfast.burdens, perDatabase), append(patroni.burdens, perDatabase)
		setups = []setup{volume, local, drbd, cnpg, replicatedOnVolumes(cnpg, cited("P", 4.85))}
	}
	setups = append(setups, holdfast, replicatedOnVolumes(holdfast, Figure{}), patroni, replicatedOnVolumes(patroni, Figure{}))
	return append(setups, weakerModes(cnpg)...)
}

func (n Needs) drbdBurden() []burden {
	if n.HasDRBD {
		return nil
	}
	return []burden{storage}
}

// replicatedOnVolumes is the last resort for data that outgrows local disks. Its burden keeps it from winning on price.
func replicatedOnVolumes(s setup, commit Figure) setup {
	s.hostLoss, s.downtime = predicted(0, "as "+s.name), predicted(s.downtime.Ms, "as "+s.name)
	s.title, s.name, s.disk, s.commit = strings.Replace(s.title, "local disks", "network volumes", 1), s.name+"-volumes", Volume, commit
	s.burdens = slices.Concat(s.burdens, []burden{copiedTwice})
	s.notes = slices.Concat(s.notes, []string{"Volumes slow every commit. Prefer servers whose local disks are large and fast enough."})
	return s
}

func holdfastCluster(n Needs) setup {
	// A check of the archive takes 13 listings and 6 GETs on the primary, and one of each on both standbys.
	const checkSeconds = 15.0
	requests := perSecond{puts: 4 + (13+2)/checkSeconds, gets: 0.2 + (6+2)/checkSeconds}
	s := setup{
		name: "holdfast", title: "three holdfast nodes on local disks, with commits that wait for a standby", software: []string{"holdfast"},
		disk: Local, servers: 3, copies: 3, path: quorumPath, switchover: true,
		hostLoss: benchmarked(0), siteLoss: benchmarked(263), downtime: benchmarked(779),
		burdens: []burden{young}, requests: requests, tuning: tuning{IntervalMs: 250}, lab: "holdfast", labFailsOver: true,
		notes: []string{degrades, "holdfast has no production record yet. --without holdfast shows the alternative."},
	}
	s.path.extraMs = 0.25 // TLS and the agents
	if n.Kubernetes {
		s.lab, s.downtime = "holdfast-chart", benchmarked(1525)
	}
	return s
}

func patroniCluster(n Needs) setup {
	const slowestByDefault = 45 * second // ttl, loop_wait and the promotion
	s := setup{
		name: "patroni", title: "three Patroni nodes on local disks, with commits that wait for a standby", software: []string{"patroni", "pgbackrest"},
		disk: Local, servers: 3, copies: 3, path: quorumPath, switchover: true,
		hostLoss: benchmarked(0), downtime: benchmarked(30.6 * second), burdens: []burden{moreParts}, lab: "patroni", labFailsOver: true,
		notes: []string{"With both standbys down, it keeps writing on one copy. Set synchronous_mode_strict to block commits instead."},
	}
	if n.downtimeUnder(slowestByDefault) {
		s.FastTimers, s.lab, s.downtime = true, "patroni-fast", benchmarked(24.9*second)
		s.downtime.Basis += ", with the shortest timers"
		s.notes = append(s.notes, "Use the shortest timers (ttl 20, loop_wait 1, retry_timeout 3). They tolerate only 3 s without etcd.")
	}
	if n.Kubernetes {
		s.title += ", under an operator such as Crunchy's"
		s.downtime = predicted(s.downtime.Ms, "as on plain hosts, because Patroni's own lease decides")
	}
	return s.archivedBySegment(n, false)
}

func weakerModes(cnpg setup) []setup {
	cnpg.labFailsOver = false
	cnpg.hostLoss, cnpg.downtime = predicted(0, "as cnpg"), predicted(cnpg.downtime.Ms, "as cnpg")
	remoteWrite, async := cnpg, cnpg

	remoteWrite.name, remoteWrite.title, remoteWrite.lab = "cnpg-remote-write", "cnpg with synchronous_commit=remote_write", "pg-remote-write"
	remoteWrite.path.flushes, remoteWrite.commit = 1, cited("P", 2.23-0.35)
	remoteWrite.never = "it loses acknowledged commits if two servers crash together"

	async.name, async.title, async.lab = "cnpg-async", "cnpg with asynchronous replication", "pg-async"
	async.path, async.commit = commitPath{flushes: 1}, Figure{}
	async.hostLoss = Figure{Unbounded: true, Source: Predicted, Basis: "the standbys' lag has no limit"}
	async.never = "a failover loses whatever the standbys had not received"
	return []setup{remoteWrite, async}
}
