package replica

import (
	"context"
	"fmt"
	"time"
)

// Promises is the part of a heartbeat that says that other hosts' promises may extend the lease.
type Promises struct {
	Lease   float64  `json:"lease_seconds"`
	Primary string   `json:"primary"`          // the owner's own name in rosters
	Roster  []string `json:"roster,omitempty"` // for display; only the newest roster record binds
}

type rosterRecord struct {
	Version int      `json:"version"`
	Hosts   []string `json:"hosts"`
}

func rostersDir(epoch uint64) string { return fmt.Sprintf("%srosters/%010d/", controlDir, epoch) }

// WriteRoster stores the hosts that may replace the primary of an epoch. Each roster has a key of
// its own, so a delayed request cannot hide a later one. sequence must grow.
func (r *Replica) WriteRoster(ctx context.Context, epoch uint64, sequence time.Duration, hosts []string) error {
	return writeRecord(ctx, r, fmt.Sprintf("%s%020d.json", rostersDir(epoch), sequence), &rosterRecord{formatVersion, hosts})
}

// Roster reads the newest roster of an epoch.
func (r *Replica) Roster(ctx context.Context, epoch uint64) ([]string, error) {
	objects, err := r.List(ctx, rostersDir(epoch), "")
	if err != nil || len(objects) == 0 {
		return nil, err
	}
	record, err := readRecord[rosterRecord](ctx, r, objects[len(objects)-1].Key)
	return record.Hosts, err
}
