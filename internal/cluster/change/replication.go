package change

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// SetReplication changes the mode and the number of acknowledgements that the primary aims for.
func SetReplication(r *cluster.ClusterState, mode cluster.Mode, k int) error {
	standbys := -1
	for _, n := range r.Nodes {
		if !n.Witness && !n.Reader && !n.Leaving {
			standbys++
		}
	}
	synchronous := len(syncGroup(*r, "")) - 1
	switch {
	case k < 1:
		return errors.New("k must be at least 1")
	case k > r.WantK && k > standbys:
		return fmt.Errorf("k = %d needs %[1]d standbys and the cluster has %d (witnesses and read replicas do not count): add members with `holdfast cluster join` first", k, standbys)
	case mode == cluster.Required && (mode != r.Mode || k > r.WantK) && k > synchronous:
		return fmt.Errorf("mode required with k = %d would block commits, because %d standbys are synchronous: add members or wait for them to catch up", k, synchronous)
	}
	r.Mode, r.WantK = mode, k
	return nil
}

// CheckNotFrozen refuses an operation that would start or stop members during an upgrade or a rollback.
func CheckNotFrozen(r cluster.ClusterState) error {
	if why := r.Frozen(); why != "" {
		return errors.New(why)
	}
	return nil
}

// Fence runs a step of `cluster stop` or `cluster start`.
func Fence(r *cluster.ClusterState, step func(*cluster.ClusterState)) error {
	if err := CheckNotFrozen(*r); err != nil {
		return err
	}
	step(r)
	return nil
}

// StopPrimary is the first step of `cluster stop`. If the standbys went first, the primary
// would degrade to asynchronous. Standbys that are fenced already stay so after a start.
func StopPrimary(r *cluster.ClusterState) {
	if primary, _ := r.Node(r.Primary.Node); primary.Fenced {
		return
	}
	for i := range r.Nodes {
		n := &r.Nodes[i]
		n.KeepFenced = n.Fenced
		n.Fenced = n.Fenced || n.ID == r.Primary.Node
	}
}

// StopStandbys is the second step of `cluster stop`.
func StopStandbys(r *cluster.ClusterState) {
	for i, n := range r.Nodes {
		r.Nodes[i].Fenced = !n.Witness
	}
}

// StartStandbys is the first step of `cluster start`.
func StartStandbys(r *cluster.ClusterState) {
	if primary, _ := r.Node(r.Primary.Node); !primary.Fenced {
		return
	}
	for i, n := range r.Nodes {
		r.Nodes[i].Fenced = n.Fenced && (n.KeepFenced || n.ID == r.Primary.Node)
	}
}

// StartPrimary is the second step of `cluster start`.
func StartPrimary(r *cluster.ClusterState) {
	for i, n := range r.Nodes {
		r.Nodes[i].Fenced, r.Nodes[i].KeepFenced = n.Fenced && n.ID != r.Primary.Node, false
	}
}

// Set is `cluster set`. Nil and zero values stay as they are.
func Set(r *cluster.ClusterState, mode *cluster.Mode, k int, crossZone *bool, members cluster.Membership) error {
	before := *r
	r.ModeIsDefault = r.ModeIsDefault && mode == nil
	err := SetReplication(r, *cmp.Or(mode, &r.Mode), cmp.Or(k, r.WantK))
	if err == nil && crossZone != nil {
		err = SetCrossZone(r, *crossZone, members)
	}
	return cmp.Or(err, CheckZoneRequirement(before, *r))
}
