package setup

import "strings"

// Fault is what is done to a setup.
type Fault string

const (
	// HostPower is the loss of the primary's host, which comes back with its disk.
	HostPower Fault = "host-power"
	// HostLost is the loss of the primary's host with all that was on its disk.
	HostLost Fault = "host-lost"
	// StandbyPower is the loss of standbys' hosts, which come back with their disks.
	StandbyPower Fault = "standby-power"
	// AllPower is the loss of every host at once; all come back with their disks.
	AllPower Fault = "all-power"
	// SiteLost is the permanent loss of every host; only the bucket remains.
	SiteLost Fault = "site-lost"
	// BucketOutage makes the archive's bucket unreachable for a while.
	BucketOutage Fault = "bucket-outage"
	// Restart is a clean restart of the primary.
	Restart Fault = "restart"
	// PodDelete is the deletion of the primary's pod, with its normal grace period.
	PodDelete Fault = "pod-delete"
	// OperatorPower is HostPower on a node that also runs the setup's Kubernetes operator.
	OperatorPower Fault = "operator-power"
	// PostgresKill is the death of the primary's server process, its host alive.
	PostgresKill Fault = "postgres-kill"
	// StandbyPostgres is the death of standbys' server processes, their hosts alive.
	StandbyPostgres Fault = "standby-postgres"
	// DoubleFailure is the loss of the primary's host and of another one's.
	DoubleFailure Fault = "double-failure"
	// ResyncFailure is the loss of the host with the only complete copy of a mirrored volume.
	ResyncFailure Fault = "resync-failure"
	// DiskFull and DiskHang are what their names say, of the primary's disk.
	DiskFull Fault = "disk-full"
	DiskHang Fault = "disk-hang"
	// Switchover hands the primary's role over on request.
	Switchover Fault = "switchover"
	// CancelStorm cancels the waits of commits for their standbys.
	CancelStorm Fault = "cancel-storm"
	// Nemesis is faults of all kinds, drawn at random.
	Nemesis Fault = "nemesis"
	// Freeze stops every program of the primary's host for a while; FreezeTakeover
	// is the same, and a standby is promoted meanwhile.
	Freeze         Fault = "freeze"
	FreezeTakeover Fault = "freeze-takeover"
	// StandbyPartition cuts a standby's host off for a while.
	StandbyPartition Fault = "standby-partition"
	// BucketPartition cuts only the primary's host off from the bucket for a while.
	BucketPartition Fault = "bucket-partition"
	// Partition cuts the primary's host off for a while; PartitionTakeover is the
	// same, and a standby is promoted meanwhile.
	Partition         Fault = "partition"
	PartitionTakeover Fault = "partition-takeover"
)

// Kind is the fault without what is done about it, as run.json names it.
func (f Fault) Kind() string { return strings.TrimSuffix(string(f), takeover) }

// TakesOverLiving says whether a standby is promoted while the former primary is
// alive.
func (f Fault) TakesOverLiving() bool { return strings.HasSuffix(string(f), takeover) }

const takeover = "-takeover"

// TakenOver says whether another server than the former primary, or none, goes
// on after the fault: what only the former primary held is then gone.
func (f Fault) TakenOver() bool {
	switch f {
	case HostPower, HostLost, DoubleFailure, CancelStorm, FreezeTakeover, PartitionTakeover, Nemesis:
		return true
	}
	return false
}

// Bound is what a setup may lose.
type Bound struct {
	Lose string // result.LoseNothing, LoseMillis or LoseUnbounded
	Ms   float64
}
