package change

import (
	"errors"
	"fmt"
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// Consent is what an operator was shown before confirming a recovery. It is never stored, so
// it expires with the agent's operating system process.
type Consent struct {
	Version   uint64           `json:"version"` // of the last known cluster state
	Survivor  cluster.Member   `json:"survivor"`
	Timeline  cluster.Timeline `json:"timeline"`
	End       cluster.LSN      `json:"end"`
	Answering []cluster.NodeID `json:"answering"` // the other members that were up and not blank
	// Replay means that the archive is replayed first. Timeline and End may lie in that WAL.
	Replay bool `json:"replay,omitempty"`
}

// ConsentFor returns what confirming s permits.
func ConsentFor(s Survey) Consent {
	c := Consent{Version: s.Last.Version, Survivor: cluster.Member{Node: s.Self, Incarnation: s.Postgres.Incarnation},
		Timeline: s.Kept().Timeline, End: s.Kept().End, Replay: s.offer().WorthTrying()}
	for _, p := range s.Peers {
		if p.Agent && !p.Blank {
			c.Answering = append(c.Answering, p.Name)
		}
	}
	return c
}

// Check refuses to go on if the cluster is no longer as it was shown. s.Postgres must be
// from before the promotion.
func (c Consent) Check(s Survey) error {
	if s.Mutation.Is(cluster.ConsentNeverExpires) {
		return nil
	}
	if err := CheckRecovery(s); err != nil {
		return err
	}
	const again = "run `holdfast cluster recover` again if it is still needed"
	now := ConsentFor(s)
	for _, name := range now.Answering {
		if !slices.Contains(c.Answering, name) {
			return fmt.Errorf("%s has returned since the recovery was confirmed: %s", name, again)
		}
	}
	keepsShown := now.Timeline == c.Timeline && (now.End >= c.End || s.Mutation.Is(cluster.RecoveryIgnoresLostWAL))
	if !keepsShown && c.Replay {
		keepsShown = c.precedesFork(s.Postgres.History)
	}
	switch {
	case now.Version != c.Version || now.Survivor != c.Survivor || !keepsShown && !c.Replay:
		return errors.New("the cluster has changed since the recovery was confirmed: " + again)
	case !keepsShown:
		return fmt.Errorf("the WAL would end at %s on timeline %d, before the position that was confirmed: %s", now.End.Text(), now.Timeline, again)
	}
	return nil
}

// precedesFork reports whether h leaves the confirmed timeline no earlier than at the confirmed position.
func (c Consent) precedesFork(h []cluster.Branch) bool {
	i := slices.IndexFunc(h, func(b cluster.Branch) bool { return b.Timeline == c.Timeline })
	return i >= 0 && i+1 < len(h) && h[i+1].Fork >= c.End
}

// RecoveryStage is the progress of a recovery within one operating system process.
type RecoveryStage uint8

// A recovery is provisional until the promoted survivor is about to accept writes. Until then
// its former Raft log is kept, and no other member learns of the new member list.
const (
	RecoveryNone      RecoveryStage = iota // nothing was confirmed, or the consent has expired
	RecoveryConfirmed                      // next: stop Postgres and replace the Raft log
	RecoveryPrepared                       // next: the core promotes it and emits cluster.CommitRecovery
)
