package store

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/process"
	"github.com/holdfast-db/holdfast/internal/node/quorum"
)

// Format is the highest format of the cluster state that this version
// understands. See "Adding fields to the cluster state" in DESIGN.md.
const Format = 3

// OldestFormat is that of holdfast 1.0, which every member supports. Earlier formats are only read.
const OldestFormat = 3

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
	if format > max(r.CommonFormat, OldestFormat) {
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

// FormatOf returns the lowest format that can hold a state. No field is newer than OldestFormat.
func FormatOf(cluster.ClusterState) int { return OldestFormat }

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
		f = max(f, OldestFormat)
		if f < Format && (connected || !n.Leaving) {
			format, behind = min(format, f), append(behind, string(n.ID)+why)
		}
	}
	if format < r.CommonFormat {
		format = max(format, FormatOf(r)) // fields in use cannot be taken back
	}
	return format, behind
}

// CheckPeers returns an error while a connected agent is from before 1.0.
func (s *Store) CheckPeers() error { return checkPeers(s.PeerFormats()) }

// checkPeers refuses peers from before 1.0, which cannot read the states that this version writes.
func checkPeers(announced map[cluster.NodeID]int) error {
	var old []string
	for _, id := range slices.Sorted(maps.Keys(announced)) {
		if announced[id] < OldestFormat {
			old = append(old, string(id))
		}
	}
	if len(old) == 0 {
		return nil
	}
	return fmt.Errorf("%w: holdfast on %s is older than 1.0, and cannot run beside this version: upgrade through 1.0 and 1.1, or stop all agents and upgrade them together",
		process.ErrRefused, strings.Join(old, ", "))
}
