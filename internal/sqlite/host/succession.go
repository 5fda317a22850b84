package host

import (
	"context"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/commitlog"
	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/shipping"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
	"github.com/holdfast-db/holdfast/internal/text/shellword"
)

// lifeProbeLimit is how long a primary gets to show that it runs, before a host that cannot prove its right replaces it.
const lifeProbeLimit = 2 * time.Second

// ReadSuccession reads what decides who may follow the writer, whose last heartbeat is beat.
func (n *Host) ReadSuccession(ctx context.Context, writer *replica.Epoch, beat replica.Heartbeat) (s failover.Succession, err error) {
	s = failover.Succession{Writer: writer, Beat: beat, OtherHosts: true}
	if beat.Complete {
		return s, nil
	}
	if s.Standby, err = n.Replica.Standby(ctx, writer); err != nil {
		return s, fmt.Errorf("read the primary's record of its standby: %w", err)
	}
	switch {
	case s.Standby.Current && s.Standby.Log != n.Receiver.State().Log:
		s.LogStored, err = n.Replica.HasLog(ctx, s.Standby.Log)
	case s.Standby.Log == "" && n.Newcomer.Load():
		s.OtherHosts, err = n.Replica.HasOtherHosts(ctx, n.Dir.Node, writer.Node)
	}
	return s, err
}

// Candidate describes this host as a successor of the writer.
func (n *Host) Candidate(writer *replica.Epoch) failover.Candidate {
	return failover.Candidate{
		Owner: n.Dir.Owner, Log: n.Receiver.State().Log, Newcomer: n.IsNewcomer(), Async: n.Async,
		Consent: n.ConsentAfter != nil && n.ConsentAfter.Number == writer.Number,
	}
}

// IsNewcomer reports whether neither the bucket nor the link has shown a running primary to a host that started empty.
func (n *Host) IsNewcomer() bool { return n.Newcomer.Load() && !n.Receiver.State().Met }

// OpenLog returns the log of the recorded standby, from this host's disk or from the bucket. It is nil if neither has it.
func (n *Host) OpenLog(ctx context.Context, s failover.Succession) (*commitlog.Contents, error) {
	log, err := n.readLog(ctx, s)
	if link := s.Beat.Link; log != nil && link != nil && link.Standby.Log == log.ID && log.Last() < link.Confirmed {
		log.Close()
		return nil, errkind.With(fmt.Errorf("the commit log of %s lacks commits that it has confirmed, as after a return to a disk snapshot", s.Standby.Host), commitlog.ErrUnaligned)
	}
	return log, err
}

func (n *Host) readLog(ctx context.Context, s failover.Succession) (*commitlog.Contents, error) {
	id := s.Standby.Log
	switch {
	case id != "" && id == n.Receiver.State().Log:
		return commitlog.Open(n.Receiver.Dir, id)
	case !s.LogStored:
		return nil, nil
	}
	file, err := n.Disk.TempFile()
	if err != nil {
		return nil, err
	}
	if err := n.Replica.FetchLog(ctx, id, file); err != nil {
		_ = file.Close()
		return nil, fmt.Errorf("download the commit log of %s: %w", s.Standby.Host, err)
	}
	return commitlog.Scan(id, file)
}

// ExplainLoss says what a takeover by this host would lose, and how to go on.
func (n *Host) ExplainLoss(s failover.Succession) string {
	command, lost := n.ConsentCommand(), lastCommits(s)
	if cause := n.Distrust(s); cause != nil && s.Standby.Current {
		return n.ExplainUnusableLog(s, cause)
	}
	switch {
	case s.Standby.Current && s.Writer.Node == n.Dir.Node:
		return fmt.Sprintf("this host may have lost its last commits, and only the standby on %s is sure to have them. Start that host. To go on without it, run `%s` here", s.Standby.Host, command)
	case s.Standby.Current:
		return fmt.Sprintf("a takeover may lose the %s, which the standby on %s has. Start either host. To give those commits up, power both off and run `%s`", lost, s.Standby.Host, command)
	}
	return fmt.Sprintf("a takeover may lose the %s, because no standby was confirming them. Start that host. To give those commits up, power it off and run `%s`", lost, command)
}

// ConsentCommand is what a person runs to give commits up.
func (n *Host) ConsentCommand() string {
	return shellword.Join("holdfast", "sqlite", "promote", "--allow-data-loss", n.Shown)
}

// lastCommits names the commits that the bucket may lack.
func lastCommits(s failover.Succession) string {
	if s.Beat.Through.IsZero() {
		return "commits of " + s.Writer.Host
	}
	return "commits of " + s.Writer.Host + " after " + s.Beat.Through.UTC().Format("2006-01-02 15:04:05 MST")
}

// RequireSilent fails if the primary that wrote beat still answers on its link.
func (n *Host) RequireSilent(ctx context.Context, e *replica.Epoch, beat replica.Heartbeat) error {
	if beat.State == replica.Stopped || !shipping.Runs(ctx, n.Dial, beat.Link, lifeProbeLimit) {
		return nil
	}
	return errkind.Refuse("%s holds epoch %d of %s and %w, although it does not reach the bucket: repair that, or stop it first", e.Host, e.Number, n.Replica.URL(), ErrRunning)
}

// FileRight says whether an admitted file is known to have every acknowledged commit of the application.
type FileRight int

const (
	MayLead       FileRight = iota
	AwaitsStandby           // only the standby can tell
	LacksTail               // of the log that the standby has stored
)

// JudgeFile fails if waiting cannot make the file the primary's. current is the newest epoch that has started.
func (n *Host) JudgeFile(ctx context.Context, current *replica.Epoch, s failover.Succession) (FileRight, error) {
	c := n.Candidate(s.Writer)
	c.OwnFile, c.DistrustsLog = true, n.isRejected(s)
	if current.Node == c.Node && s.Writer.Node != c.Node { // its promotion was judged, and then interrupted
		return MayLead, nil
	}
	switch right := failover.Judge(s, c); {
	case n.Force:
	case right == failover.LogIsStored, right == failover.HasLog:
		return n.compareWithLog(ctx, s)
	case right == failover.NoRight && s.Standby.Current:
		return AwaitsStandby, nil
	case right == failover.NoRight:
		return LacksTail, errkind.With(errkind.Refuse("%s may lack the last commits of %s, which did not stop cleanly: start that host, or power it off and give --force once", n.Shown, s.Writer.Host), localfile.ErrStale)
	}
	return MayLead, nil
}

// compareWithLog returns LacksTail only if the log can make up for that. Otherwise the file is the best copy, and a person decides.
func (n *Host) compareWithLog(ctx context.Context, s failover.Succession) (FileRight, error) {
	log, err := n.OpenLog(ctx, s)
	if err != nil {
		return LacksTail, err
	}
	defer log.Close()
	if n.hasLogInFile(log, s) {
		return MayLead, nil
	}
	if s.Writer.Node != n.Dir.Node {
		return LacksTail, nil
	}
	if _, unusable := log.Check(); n.RejectLog(s, unusable) {
		return AwaitsStandby, nil
	}
	return LacksTail, nil
}

func (n *Host) hasLogInFile(log *commitlog.Contents, s failover.Succession) bool {
	all, err := log.All()
	if err != nil {
		return false
	}
	for name, changes := range all {
		if s.Writer.Node != n.Dir.Node || !changes.AreIn(n.Disk.RecoveredEnd(name)) {
			return false
		}
	}
	return n.Directory.HasFilesOf(log)
}

// AwaitLinkLease returns when no answer of a standby can keep the writer's application running. This host must be fenced.
func (n *Host) AwaitLinkLease(ctx context.Context, s failover.Succession) error {
	if s.Standby.Log == "" || s.Beat.State == replica.Stopped || s.Beat.Link == nil || s.Beat.Link.Renewal == 0 {
		return nil
	}
	answered := n.Clock()
	if s.Standby.Node == n.Dir.Node {
		answered = n.Receiver.State().Heard
	}
	for expiry := failover.LinkExpiry(answered, replica.Seconds(s.Beat.Link.Renewal)); n.Clock() < expiry; {
		if !wait.Sleep(ctx, expiry-n.Clock()+time.Millisecond) {
			return ctx.Err()
		}
	}
	return nil
}
