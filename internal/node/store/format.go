package store

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/quorum"
)

// Format is the highest format of the cluster state that this version
// understands. See "Adding fields to the cluster state" in DESIGN.md.
const Format = 3

// The formats that features need.
const (
	FormatUpgrade  = 2
	FormatRollback = 3
)

// Record is the cluster state as Raft stores it.
type Record struct {
	Format  int                  `json:"format,omitempty"` // see Format
	Cluster string               `json:"cluster"`
	System  string               `json:"system"` // Postgres's system identifier, at the bootstrap; see cluster.Release
	State   cluster.ClusterState `json:"register"`
}

// Encode encodes the cluster state. It refuses fields that some member would drop.
func Encode(name, system string, r cluster.ClusterState) ([]byte, error) {
	format := FormatOf(r)
	if format > r.CommonFormat {
		return nil, fmt.Errorf("the cluster state needs format %d, but not every member supports it", format)
	}
	return json.Marshal(Record{format, name, cmp.Or(r.Release.FirstSystem, system), r})
}

// Decode parses a value from Raft. ok is false if the cluster state was never written.
func Decode(v quorum.Value) (c Record, ok bool, err error) {
	if v.Version == 0 {
		return c, false, nil
	}
	if err := json.Unmarshal(v.Data, &c); err != nil {
		return c, false, fmt.Errorf("read the cluster state: %w", err)
	}
	if c.Format > Format {
		return c, false, fmt.Errorf("read the cluster state: written by a newer version of holdfast (format %d, supported %d): upgrade this node", c.Format, Format)
	}
	c.State.Version, c.State.Epoch = v.Version, cluster.Epoch(v.Epoch)
	return c, true, nil
}

// FormatOf returns the lowest format that can hold r.
func FormatOf(r cluster.ClusterState) int {
	if r.Rollback.Phase != "" || slices.ContainsFunc(r.Chain, func(b cluster.Branch) bool { return b.Rollback }) {
		return FormatRollback
	}
	base := cluster.ClusterState{
		Version: r.Version, Epoch: r.Epoch, Named: r.Named, Primary: r.Primary, Timeline: r.Timeline, LastTimeline: r.LastTimeline,
		S: r.S, K: r.K, WantK: r.WantK, Mode: r.Mode, Degraded: r.Degraded, Chain: r.Chain, Nodes: slices.Clone(r.Nodes), Paused: r.Paused,
		CommonFormat: r.CommonFormat, // an agent that drops it thereby corrects it
	}
	r.Membership.Joins = nil // any agent may drop it
	for i, n := range r.Nodes {
		base.Nodes[i] = cluster.Node{ID: n.ID, Voter: n.Voter, Witness: n.Witness, NoFailover: n.NoFailover, Reader: n.Reader,
			Reinit: n.Reinit, Rebuild: n.Rebuild, Leaving: n.Leaving, Fenced: n.Fenced}
	}
	if sameJSON(r, base) {
		return 0
	}
	base.Membership = cluster.Membership{Generation: r.Membership.Generation, Version: r.Membership.Version, Hosts: r.Membership.Hosts, Removed: r.Membership.Removed}
	base.Settings = cluster.Settings{Revision: r.Settings.Revision, Values: r.Settings.Values, HBA: r.Settings.HBA}
	base.CrossZone = r.CrossZone
	for i, n := range r.Nodes {
		base.Nodes[i].KeepFenced, base.Nodes[i].Zone = n.KeepFenced, n.Zone
	}
	if sameJSON(r, base) {
		return 1
	}
	return FormatUpgrade
}

func sameJSON(a, b cluster.ClusterState) bool {
	x, errA := json.Marshal(a)
	y, errB := json.Marshal(b)
	return errA == nil && errB == nil && bytes.Equal(x, y)
}

// CommonFormat returns what r.CommonFormat should be, and the members that keep it
// below this version's. A member that is not connected counts as recorded in r.
func CommonFormat(r cluster.ClusterState, announced map[cluster.NodeID]int) (format int, behind []string) {
	format = Format
	for _, n := range r.Nodes {
		f, connected := announced[n.ID]
		why := " (older version)"
		if !connected {
			f, why = r.CommonFormat, " (unreachable)"
		}
		if f < Format && (connected || !n.Leaving) {
			format, behind = min(format, f), append(behind, string(n.ID)+why)
		}
	}
	if format < r.CommonFormat {
		format = max(format, FormatOf(r)) // fields in use cannot be taken back
	}
	return format, behind
}
