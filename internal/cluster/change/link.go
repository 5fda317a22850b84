package change

import (
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// After pg_upgrade, a standby need not clone the primary. It can hard-link its own tables into a
// new data directory, and receive only the other files. Nothing replays the old version's WAL
// afterwards, so every change must have reached the tables' files. Sizes and page checksums do not
// show that: only pg_control does.

// Stopped is what pg_control says about a data directory of the old version.
type Stopped struct {
	System     uint64           `json:"system"`
	Clean      bool             `json:"clean"` // it was shut down in its role, as a primary or as a standby
	Checkpoint cluster.LSN      `json:"checkpoint"`
	Timeline   cluster.Timeline `json:"timeline"`
	End        cluster.LSN      `json:"end"` // no page is newer
	Checksums  bool             `json:"checksums"`
}

// LinkSource describes the files that an upgraded primary keeps for its standbys.
type LinkSource struct {
	Old         Stopped             `json:"old"`         // before pg_upgrade
	Incarnation cluster.Incarnation `json:"incarnation"` // of the converted data directory
}

// LinkFacts is what a standby knows when the core asks it for a clone.
type LinkFacts struct {
	Source   LinkSource
	Upstream cluster.Member
	Own      Stopped
	// Sound means that this data directory had no known damage when the agent changed versions.
	// An agent of an earlier release did not record that.
	Sound    bool
	Mutation cluster.Mutation
}

// CheckLink says why a standby must clone instead of linking.
func CheckLink(f LinkFacts) error {
	own, primary := f.Own, f.Source.Old
	switch {
	case !f.Sound && !f.Mutation.Is(cluster.LinksDamaged):
		return errors.New("this data directory has damaged pages, or an earlier holdfast stopped it")
	case f.Source.Incarnation != f.Upstream.Incarnation:
		return errors.New("the primary's files belong to another attempt")
	case !primary.Clean:
		return errors.New("the primary had no shutdown checkpoint")
	case own.System != primary.System:
		return errors.New("this data directory is not a copy of the one that was upgraded")
	case own.Checksums != primary.Checksums:
		return errors.New("page checksums are enabled on only one of this standby and the primary")
	case f.Mutation.Is(cluster.LinksUnwritten):
		return nil
	case !own.Clean:
		return errors.New("this standby was not shut down cleanly")
	case own.Checkpoint != primary.Checkpoint || own.Timeline != primary.Timeline:
		return fmt.Errorf("this standby stopped at the checkpoint %s of timeline %d, and the primary at %s of timeline %d",
			lsnText(own.Checkpoint), own.Timeline, lsnText(primary.Checkpoint), primary.Timeline)
	case own.End > primary.End:
		return errors.New("this standby has replayed WAL beyond the primary's shutdown checkpoint")
	}
	return nil
}

func lsnText(l cluster.LSN) string { return fmt.Sprintf("%X/%X", uint64(l)>>32, uint32(l)) }

// keeperIsFaster reports whether clients wait for a clone, although the keeper might link.
func keeperIsFaster(r cluster.ClusterState, f trackedFacts) bool {
	cloning, others := 0, 0
	for _, n := range standbysOf(r) {
		switch m, _ := f.member(n.ID); {
		case n.ID == r.Upgrade.Keeper.Node:
		case m.Cloning:
			cloning++
		default:
			others++
		}
	}
	return f.OffersLinks && cloning > 0 && others < StandbysToAdmit(r)
}

// linkFilesKept is how long an upgraded primary waits for a standby. It retains its WAL meanwhile.
const linkFilesKept = 10 * time.Minute

// NeedsLinkFiles reports whether a standby may still ask this node for the files of an upgrade. age
// counts from when clients were admitted. A wrong answer costs a clone or disk space, never data.
func NeedsLinkFiles(r cluster.ClusterState, f UpgradeFacts, age time.Duration) bool {
	if r.Upgrade.RejectsClients() {
		return true
	}
	if r.Upgrade.Phase == cluster.UpgradeRolledBack || r.Primary.Node != f.Self || age > linkFilesKept {
		return false
	}
	for _, n := range r.Nodes { // the WAL is needed until the new data directory has a slot
		if m, _ := f.member(n.ID); !n.Witness && !n.Leaving && (!m.Postgres.Exists || m.Version < r.Upgrade.Since) {
			return true
		}
	}
	return false
}
