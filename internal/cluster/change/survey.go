package change

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// Survey is what a survivor finds out before a recovery, and again before each step of it.
type Survey struct {
	Self     cluster.NodeID
	Postgres cluster.Postgres
	Last     cluster.ClusterState // the end of its Raft log
	Quorum   bool                 // it can read the cluster state
	Voter    uint64               // in its Raft files; 0: none
	Peers    []Peer
	Mutation cluster.Mutation

	// Before the recovery has begun: what the survivor could take from the archive, and whether a person lets that fail.
	Offer           cluster.ArchiveOffer
	AllowUnreplayed bool
}

// Kept returns the position up to which a recovery keeps everything.
func (s Survey) Kept() cluster.Point {
	return s.offer().Kept(cluster.Point{Timeline: TimelineOf(s.Postgres), End: s.Postgres.End}, s.AllowUnreplayed)
}

func (s Survey) offer() cluster.ArchiveOffer {
	if s.Mutation.Is(cluster.RecoverySkipsArchive) {
		return cluster.ArchiveOffer{}
	}
	return s.Offer
}

// Peer is another member as a survivor sees it.
type Peer struct {
	Name      cluster.NodeID
	Address   string // of its Postgres
	Listening bool   // something accepts connections there

	Agent      bool // its agent answers; the fields below are known only then
	Blank      bool // it has neither data nor Raft state
	Voter      uint64
	Quorum     bool
	Recovering bool
	MovedOn    bool // its member list is newer than the survivor's
	Postgres   cluster.Postgres
}

// Errors of CheckRecovery that callers tell apart.
var (
	ErrHasQuorum = errors.New("the cluster has a Raft majority and needs no recovery: remove lost members with `holdfast cluster leave`, " +
		"or use `holdfast failover --allow-data-loss` if no standby is promoted")
	// ErrAlive may be momentary: a stream outlasts its dead primary by a timeout.
	ErrAlive = errors.New("the cluster is still alive")
)

// CheckRecovery refuses a recovery beside a cluster that is alive, or from the wrong node.
func CheckRecovery(s Survey) error {
	if err := cmp.Or(s.checkDead(), CheckSurvivor(s.Postgres)); err != nil {
		return err
	}
	if s.Last.GaveUp(s.Postgres.History, s.Postgres.End) {
		return errors.New("this node still has the history that a rollback gave up: recover on another member, or create a cluster from the archive")
	}
	for _, p := range s.Peers {
		if s.Last.GaveUp(p.Postgres.History, p.Postgres.End) {
			continue
		}
		if pg := p.Postgres; CheckSurvivor(pg) == nil && cmp.Or(cmp.Compare(TimelineOf(pg), TimelineOf(s.Postgres)), cmp.Compare(pg.End, s.Postgres.End)) > 0 {
			return fmt.Errorf("%s has later WAL (%s on timeline %d): run `holdfast cluster recover` there", p.Name, pg.End.Text(), TimelineOf(pg))
		}
	}
	return s.offer().Check(s.AllowUnreplayed)
}

// checkDead looks for evidence of life. A Postgres counts even if its agent is silent.
func (s Survey) checkDead() error {
	if s.Quorum || slices.ContainsFunc(s.Peers, func(p Peer) bool { return p.Quorum }) {
		return ErrHasQuorum
	}
	if s.majorityAnswers() {
		return fmt.Errorf("%w: a majority of the voters is running and should elect a leader; if it never does, stop the other agents and their Postgres", ErrAlive)
	}
	if s.Mutation.Is(cluster.RecoveryIgnoresLife) {
		return nil
	}
	const next = "start its agent, or stop its Postgres and run the command again"
	if from := s.Postgres.Upstream; from != "" {
		return fmt.Errorf("%w: %s is streaming WAL from %s; %s", ErrAlive, s.Self, from, next)
	}
	for _, p := range s.Peers {
		switch pg := p.Postgres; {
		case p.Recovering:
			return fmt.Errorf("%s is recovering the cluster too: wait for it, and see `holdfast status` there", p.Name)
		case p.MovedOn:
			return fmt.Errorf("%w: %s has a newer member list; see `holdfast status` there", ErrAlive, p.Name)
		case !p.Agent && p.Listening:
			return fmt.Errorf("%w: Postgres on %s answers at %s and may accept writes; %s", ErrAlive, p.Name, p.Address, next)
		case pg.Running && pg.Primary:
			return fmt.Errorf("%w: %s is running as a primary; see `holdfast status` there", ErrAlive, p.Name)
		case pg.Upstream != "" && pg.Upstream != s.Self:
			return fmt.Errorf("%w: %s is streaming WAL from %s; %s", ErrAlive, p.Name, pg.Upstream, next)
		}
	}
	return nil
}

func (s Survey) majorityAnswers() bool {
	voters, up := 0, 0
	for _, n := range s.Last.Nodes {
		if n.Voter == 0 {
			continue
		}
		voters++
		if n.Voter == s.Voter || slices.ContainsFunc(s.Peers, func(p Peer) bool { return p.Voter == n.Voter }) {
			up++
		}
	}
	return 2*up > voters
}

// CheckSurvivor refuses a data directory that cannot become a primary.
func CheckSurvivor(pg cluster.Postgres) error {
	switch {
	case pg.OtherMajor:
		return errors.New("this node's data directory is from before or after a major upgrade: recover on another member, or see docs/cluster/major-upgrade.md")
	case !pg.Exists:
		return errors.New("this node has no data directory: recover on another member, or restore a backup")
	case pg.Inconsistent || len(pg.History) == 0:
		return errors.New("this node's rewind or clone is unfinished, so its data is inconsistent: recover on another member, or restore a backup")
	case pg.Replayable < pg.End:
		return fmt.Errorf("this node's WAL is damaged at %s: recover on another member, or see docs/cluster/disaster-recovery.md", pg.Replayable.Text())
	}
	return nil
}

// TimelineOf returns the timeline of the last WAL record, or 0.
func TimelineOf(pg cluster.Postgres) cluster.Timeline {
	if len(pg.History) == 0 {
		return 0
	}
	return pg.History[len(pg.History)-1].Timeline
}
