// Package maintenance runs planned procedures through the admin socket: rolling restarts and
// host shutdowns. They store no state, so an interruption leaves nothing to clean up.
package maintenance

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// settleWithin covers transient states, such as a change of the synchronous standbys.
const settleWithin = 5 * time.Second

const pollInterval = 100 * time.Millisecond

// checkHealth returns why no member may be taken down. Standbys must have replayed up to lsn.
func checkHealth(s api.Status, lsn wal.LSN) error {
	for _, m := range s.Members {
		replayed, _ := wal.ParseLSN(m.Replayed)
		problem := ""
		switch {
		case !m.Answers:
			problem = "is unreachable"
		case m.Role == api.RolePrimary && !s.Open:
			problem = "is not accepting writes"
		case m.Role == api.RolePrimary || m.Role == api.RoleWitness || m.Fenced:
		case m.State != api.StateStreaming:
			problem = "is " + m.State.Label()
		case m.Role == api.RoleReader:
		case !m.InS && !m.SameZone || m.Follows != s.Primary || replayed < lsn:
			problem = "has not caught up"
		}
		if problem != "" {
			return fmt.Errorf("%s %s%s", m.Node, problem, alarms(m))
		}
	}
	if !s.Open {
		return errors.New("the cluster has no primary")
	}
	return nil
}

func alarms(m api.Member) (text string) {
	for _, kind := range slices.Sorted(maps.Keys(m.Alarms)) {
		text += "; " + m.Alarms[kind]
	}
	return text
}

func member(s api.Status, name string) api.Member {
	if i := slices.IndexFunc(s.Members, func(m api.Member) bool { return m.Node == name }); i >= 0 {
		return s.Members[i]
	}
	return api.Member{}
}

func canSwitchOver(s api.Status) bool {
	return slices.ContainsFunc(s.Members, func(m api.Member) bool { return m.Promotable })
}

// awaitsAgents reports whether this node may be able to switch over once restarted members are back.
func awaitsAgents(s api.Status) bool {
	if self := member(s, s.Asked); s.WasStopped || self.Fenced || self.State == api.StateStopped || self.Role == api.RoleWitness {
		return false
	}
	restarting := func(name string) bool {
		m := member(s, name)
		return !m.Answers || m.State == api.StateNoData // a new agent has yet to find its data
	}
	catchesUp := func(m api.Member) bool { return m.Role == api.RoleStandby && m.Answers && !m.InS && !m.Fenced }
	expected := slices.ContainsFunc(s.S, restarting) || slices.ContainsFunc(s.Members, catchesUp)
	return !s.Known || s.Primary == s.Asked && !canSwitchOver(s) && expected
}

// command sends a command for the primary of s. It retries refusals, which change nothing.
func command(ctx context.Context, agent admin.Client, s api.Status, kind cluster.CommandKind) error {
	var final error
	err := wait.Retry(ctx, settleWithin, pollInterval, func() error {
		if now, err := agent.Status(ctx); err != nil || now.Primary != s.Primary {
			return err
		}
		_, err := agent.Command(ctx, cluster.Command{Kind: kind})
		if _, refused := errors.AsType[*admin.RefusedError](err); refused {
			return err
		}
		final = err
		return nil
	})
	return errors.Join(err, final)
}
