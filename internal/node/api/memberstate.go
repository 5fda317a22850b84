package api

import "github.com/holdfast-db/holdfast/internal/cluster"

// Role is a member's role. Its values are part of `status --json` and must not change.
type Role string

// The roles.
const (
	RolePrimary Role = "primary"
	RoleStandby Role = "standby"
	RoleReader  Role = "reader"
	RoleWitness Role = "witness"
)

// State is a member's state. Its values are part of `status --json` and must not
// change; Label has the wording for people.
type State string

// The states. A primary that is starting up reports its cluster.Phase instead.
const (
	StateUnreachable  State = "does not answer"
	StateVoting       State = "votes"
	StateCloning      State = "copying"
	StateFencing      State = "fenced, and stopping"
	StateFenced       State = "fenced" // and Postgres is down
	StateOpen         State = "open"
	StateNoData       State = "no data directory yet"
	StateStopped      State = "stopped"
	StateDeposed      State = "a primary that is not named"
	StateStreaming    State = "streaming"
	StateNotStreaming State = "not streaming"
)

// Label returns the state as `holdfast status` displays it.
func (s State) Label() string {
	switch s {
	case StateUnreachable:
		return "unreachable"
	case StateVoting, StateOpen:
		return "running"
	case StateCloning:
		return "cloning"
	case StateFencing:
		return "stopping (fenced)"
	case StateNoData:
		return "uninitialized"
	case StateDeposed:
		return "demoting"
	case State(cluster.PhaseSettling), State(cluster.PhaseSettingSync), State(cluster.PhaseFirstCommit):
		return "starting"
	case State(cluster.PhaseConfirming):
		return "waiting for standbys"
	default:
		return string(s)
	}
}

// RoleLabel returns the member's role as `holdfast status` displays it.
func (m Member) RoleLabel() string {
	switch {
	case m.Role == RoleReader:
		return "read replica"
	case m.Role == RoleStandby && m.InS:
		return "sync standby"
	case m.SameZone:
		return "standby (same zone)"
	}
	return string(m.Role)
}
