package failover

import (
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/mutation"
)

// Right is the reason for which a host may lead.
type Right int

// The rights. Those up to HasOwnFile prove that the host has every acknowledged commit of the application.
const (
	NoRight      Right = iota
	AllUploaded        // the last primary has stopped, and the bucket has all its commits
	HasLog             // this host is the current standby
	LogIsStored        // the current standby has put its log into the bucket
	HasOwnFile         // this host was the last primary, and no other has more
	IsLone             // the only host has come back with an empty disk
	Asynchronous       // the user prefers uptime
	HasConsent         // a person has given up what this host lacks
)

// Succession is what the bucket says about the last epoch in which an application may have run.
// It binds only if it was read after the host's own claim was stored.
type Succession struct {
	Writer     *replica.Epoch
	Beat       replica.Heartbeat
	Standby    replica.Standby
	LogStored  bool // that of Standby
	OtherHosts bool // besides the writer and this one, a host has run beside a primary, or as one
}

// Candidate is a host that wants to lead.
type Candidate struct {
	replica.Owner
	Log      string // the ID of its commit log
	OwnFile  bool   // it continues with the file that it had as the primary
	Newcomer bool   // it started with an empty disk, and has never seen the writer run
	// DistrustsLog says that the recorded standby's log is known to fail its checks.
	DistrustsLog bool
	Async        bool
	Consent      bool
}

// Judge is the other hosts' side of Quorum.
func Judge(s Succession, c Candidate) Right {
	wasWriter := s.Writer.Node == c.Node
	// A reboot loses what synchronous=NORMAL had not flushed. A stop flushes it.
	keptItsTail := c.OwnFile && (s.Writer.Instance == c.Instance || s.Beat.State == replica.Stopped || mutation.RebootedPrimaryLeads.Active())
	hasSoundLog := s.Standby.Current && !c.DistrustsLog
	switch {
	case s.Beat.Complete, s.Beat.OtherWriter, s.Beat.State == replica.Starting && s.Writer.Number > 0:
		return AllUploaded
	case wasWriter && (keptItsTail || !s.Standby.Current):
		return HasOwnFile
	case hasSoundLog && s.Standby.Log == c.Log:
		return HasLog
	case hasSoundLog && s.LogStored:
		return LogIsStored
	case c.Newcomer && !s.OtherHosts && s.Standby.Log == "":
		return IsLone
	case c.Async && !s.Standby.Current && !s.LeaseIsOthers(c), mutation.AnyStandbyTakesOver.Active():
		return Asynchronous
	case c.Consent:
		return HasConsent
	}
	return NoRight
}

// LeaseIsOthers reports whether another standby may still renew the lease of the writer's application.
func (s Succession) LeaseIsOthers(c Candidate) bool {
	named := s.Standby.Log != "" && s.Standby.Node != c.Node && !s.LogStored && !mutation.AnyStandbyTakesOver.Active()
	return named && s.Beat.State != replica.Stopped && s.Writer.Node != c.Node
}

// Suspicion is what a standby knows about its primary without the bucket.
type Suspicion struct {
	Silent     Instant // for how long the link has been
	Lease      Instant // of the link
	FenceAfter Instant
	Answers    bool // the primary's process, or at least its kernel, has just answered a new connection
}

// Advice returns the next step of a standby that has a commit log. It leaves a primary that has lost
// only the link the time to give the standby up, and a host that is only busy the time to recover.
func (s Suspicion) Advice() Advice {
	switch {
	case s.Silent < s.Lease/2:
		return Follow
	case s.Silent < s.Lease, s.Answers && s.Silent < s.FenceAfter:
		return Prepare
	}
	return Claim
}
