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
	"github.com/holdfast-db/holdfast/internal/node"
	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/postgres"
)

// settleWithin covers transient states, such as a change of the synchronous standbys.
const settleWithin = 5 * time.Second

// await polls check until it returns nil. After within it returns the last error.
func await(ctx context.Context, within time.Duration, check func() error) error {
	for deadline := time.Now().Add(within); ; {
		err := check()
		if ctx.Err() != nil {
			return ctx.Err()
		}
		if err == nil || time.Now().After(deadline) {
			return err
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// checkHealth returns why no member may be taken down. Standbys must have replayed up to lsn.
func checkHealth(s node.Status, lsn postgres.LSN) error {
	for _, m := range s.Members {
		replayed, _ := postgres.ParseLSN(m.Replayed)
		problem := ""
		switch {
		case !m.Answers:
			problem = "is unreachable"
		case m.Role == node.RolePrimary && !s.Open:
			problem = "is not accepting writes"
		case m.Role == node.RolePrimary || m.Role == node.RoleWitness || m.Fenced:
		case m.State != node.StateStreaming:
			problem = "is " + m.State.Label()
		case m.Role == node.RoleReader:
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

func alarms(m node.Member) (text string) {
	for _, kind := range slices.Sorted(maps.Keys(m.Alarms)) {
		text += "; " + m.Alarms[kind]
	}
	return text
}

func member(s node.Status, name string) node.Member {
	if i := slices.IndexFunc(s.Members, func(m node.Member) bool { return m.Node == name }); i >= 0 {
		return s.Members[i]
	}
	return node.Member{}
}

func canSwitchOver(s node.Status) bool {
	return slices.ContainsFunc(s.Members, func(m node.Member) bool { return m.Promotable })
}

// command sends a command for the primary of s. It retries refusals, which change nothing.
func command(ctx context.Context, agent admin.Client, s node.Status, kind cluster.CommandKind) error {
	var final error
	err := await(ctx, settleWithin, func() error {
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

// switchOver replaces the primary of s and returns its successor.
func switchOver(ctx context.Context, agent admin.Client, s node.Status, within time.Duration) (primary string, err error) {
	if err := command(ctx, agent, s, cluster.Switchover); err != nil {
		return "", err
	}
	err = await(ctx, within, func() error {
		now, err := agent.Status(ctx)
		if primary = now.Primary; err == nil && (!now.Open || now.Epoch == s.Epoch) {
			err = errors.New("no new primary is accepting writes yet")
		}
		return err
	})
	if err == nil && primary == s.Primary {
		err = fmt.Errorf("%s is still the primary", primary)
	}
	return primary, err
}
