package cluster

import (
	"fmt"
	"strings"
)

// Describe says in words what an effect does; empty for what happens all the
// time (heartbeats, reads, looks).
func Describe(e Effect) string {
	switch x := e.(type) {
	case Propose:
		return fmt.Sprintf("propose: %s", x.Why)
	case TransferLeadership:
		return "transfer Raft leadership to " + orAnybody(x.To)
	case StartVoter:
		if x.Fresh {
			return "start a new Raft voter with an empty log"
		}
		if x.Patient {
			return "restart the Raft voter with longer timeouts, because hosts are overloaded"
		}
		return "start the Raft voter"
	case ReplaceVoter:
		return fmt.Sprintf("change Raft voters: remove %d, add %d", x.Old, x.New)
	case CommitRecovery:
		return "check the recovery once more and make it final"
	case Send:
		return describeMessage(x)
	case SavePromise:
		return fmt.Sprintf("persist minimum epoch %d", x.Epoch)
	case UnlinkCredential:
		return "remove the replication credential"
	case StopReceivers:
		return "stop WAL receivers"
	case InspectWAL:
		return "inspect local WAL"
	case SetSSN:
		return "synchronous_standby_names = " + x.SSN.String()
	case SampleLSN:
		return "record the LSN that standbys must flush"
	case Canary:
		return "verify that a test commit waits for standbys"
	case AllowClients:
		return "enable client access"
	case RejectClients:
		if x.ForFailover {
			return "disable client access, because the sessions on this overloaded standby delay the failover"
		}
		return "disable client access"
	case StartPrimary:
		return "start Postgres as primary, client access disabled"
	case Promote:
		return fmt.Sprintf("promote to timeline %d, client access disabled", x.Timeline)
	case StopPostgres:
		if x.Immediate {
			return "stop Postgres (immediate)"
		}
		return "stop Postgres (fast, then immediate)"
	case Shutdown:
		return "checkpoint and shut down Postgres"
	case WriteRow:
		return fmt.Sprintf("write the first commit of epoch %d", x.Epoch)
	case CarryForward:
		return "carry logins and sequences forward"
	case Follow:
		return fmt.Sprintf("follow %s in epoch %d", x.Upstream.Node, x.Epoch)
	case Rewind:
		return fmt.Sprintf("save diverged WAL and rewind to %s", x.Upstream.Node)
	case Reclone:
		return fmt.Sprintf("clone the data directory from %s", x.From().Node)
	case FetchWAL:
		return fmt.Sprintf("fetch missing WAL from %s", x.From)
	case ReplayArchive:
		return "fetch missing WAL from the archive"
	case Archive:
		return fmt.Sprintf("archive WAL under epoch %d", x.Epoch)
	case EnsureSlot:
		return "ensure a replication slot for " + string(x.Member.Node)
	case EndSenders:
		return "terminate WAL senders for " + string(x.Member.Node)
	case Alarm:
		if x.On {
			return fmt.Sprintf("alarm %s: %s", x.Kind, x.Text)
		}
		return fmt.Sprintf("alarm cleared: %s", x.Kind)
	case Answer:
		return "reply: " + x.Text
	}
	return ""
}

func describeMessage(x Send) string {
	switch m := x.Message.(type) {
	case Recruit:
		return fmt.Sprintf("to %s: detach for the election of epoch %d", x.To, m.Epoch)
	case Report:
		what := "detached"
		if !m.Qualified {
			what = "detached (not promotable)"
		}
		return fmt.Sprintf("to %s: %s for epoch %d", x.To, what, m.Epoch)
	case CatchUp:
		if m.ReplayFor != 0 {
			return fmt.Sprintf("to %s: fetch missing WAL from the archive", x.To)
		}
		return fmt.Sprintf("to %s: fetch missing WAL from %s", x.To, m.From)
	case Handover:
		return fmt.Sprintf("to %s: primary stopped, elect %s", x.To, m.Target)
	case JoinVoter:
		return fmt.Sprintf("to %s: request to join Raft", x.To)
	}
	return ""
}

func orAnybody(n NodeID) string {
	if n == "" {
		return "any voter"
	}
	return string(n)
}

// String writes the setting with node names only.
func (s SSN) String() string {
	switch {
	case s.K == 0:
		return "'' (asynchronous)"
	case len(s.Names) == 0:
		return "ANY 1 (placeholder; commits block)"
	}
	var names []string
	for _, m := range s.Names {
		names = append(names, string(m.Node))
	}
	return fmt.Sprintf("ANY %d (%s)", s.K, strings.Join(names, ", "))
}
