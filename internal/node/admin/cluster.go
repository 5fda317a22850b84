package admin

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// This file has the procedures behind `holdfast cluster`. Each step is idempotent, so an
// interrupted procedure is finished by running it again.

const (
	stepTimeout = 2 * time.Minute  // for a step's result
	settleTime  = 15 * time.Second // for what only makes the next step smoother
)

// Step runs one step on the agent and returns the text of its reply.
func (c Client) Step(ctx context.Context, q node.ClusterRequest) (string, error) {
	var r node.Reply
	switch err := c.Call(ctx, http.MethodPost, node.PathCluster, q, &r); {
	case err != nil:
		return "", err
	case r.Unknown:
		return "", errors.New(r.Text)
	case !r.OK:
		return "", &RefusedError{r.Text}
	}
	return r.Text, nil
}

// awaitStatus polls until done accepts the status. It outlasts a restart of the agent.
func (c Client) awaitStatus(ctx context.Context, within time.Duration, what string, done func(node.Status) bool) (node.Status, error) {
	for deadline := time.Now().Add(within); ; {
		s, err := c.Status(ctx)
		if err == nil && done(s) {
			return s, nil
		}
		if time.Now().After(deadline) {
			if err != nil {
				s.Waiting = []string{err.Error()}
			}
			return s, fmt.Errorf("still waiting for %s (%s): see `holdfast status`, then run the command again", what, strings.Join(s.Waiting, "; "))
		}
		if !wait.Sleep(ctx, 200*time.Millisecond) {
			return s, ctx.Err()
		}
	}
}

func anyMember(s node.Status, match func(node.Member) bool) bool {
	return slices.ContainsFunc(s.Members, match)
}

// Leave removes a member, after a switchover if it is the primary.
func (c Client) Leave(ctx context.Context, name string, progress func(string)) error {
	s, err := c.Status(ctx)
	if err != nil {
		return err
	}
	if s.Primary == name {
		if s, err = c.switchAway(ctx, s); err != nil {
			return err
		}
		progress("Switched over to " + s.Primary + ".")
	}
	// Raft leadership follows the primary. Removing the leader would cost a Raft election.
	_, _ = c.awaitStatus(ctx, settleTime, "Raft leadership", func(s node.Status) bool {
		return anyMember(s, func(m node.Member) bool { return m.Leads && m.Node != name })
	})
	// A switchover drops the standbys that reconnect late, so a refusal may be momentary.
	if err := c.retryRefused(ctx, func(node.Status) error {
		_, err := c.Step(ctx, node.ClusterRequest{Step: node.StepLeave, Node: cluster.NodeID(name)})
		return err
	}); err != nil {
		return err
	}
	_, err = c.awaitStatus(ctx, stepTimeout, "the removal of "+name, func(s node.Status) bool { return slices.Contains(s.Removed, name) })
	return err
}

// retryRefused repeats try for settleTime while it is refused.
func (c Client) retryRefused(ctx context.Context, try func(node.Status) error) (err error) {
	_, waitErr := c.awaitStatus(ctx, settleTime, "the agent", func(s node.Status) bool {
		err = try(s)
		_, refused := errors.AsType[*RefusedError](err)
		return !refused
	})
	if err != nil {
		return err
	}
	return waitErr
}

// switchAway switches over to the newest member, because the older ones leave next when hosts are replaced.
func (c Client) switchAway(ctx context.Context, from node.Status) (node.Status, error) {
	start := time.Now()
	return c.Switchover(ctx, from, SwitchoverOptions{Retry: settleTime, Timeout: stepTimeout, Target: func(s node.Status) (target string) {
		for _, m := range s.Members {
			if m.Promotable && time.Since(start) < settleTime/3 { // if it does not catch up, the primary chooses
				target = m.Node
			}
		}
		return target
	}})
}

// SetReplication runs StepSet and waits until the primary has applied it, if it can now.
func (c Client) SetReplication(ctx context.Context, q node.ClusterRequest) (node.Status, error) {
	q.Step = node.StepSet
	if _, err := c.Step(ctx, q); err != nil {
		return node.Status{}, err
	}
	return c.awaitStatus(ctx, stepTimeout, "the primary to apply it", func(s node.Status) bool {
		spare := anyMember(s, func(m node.Member) bool { return m.SameZone && m.State == node.StateStreaming })
		return !s.Open || s.K == s.WantK || len(s.S) < s.WantK && !spare
	})
}

func (c Client) stepAndAwait(ctx context.Context, step node.ClusterStep, what string, done func(node.Status) bool) (node.Status, error) {
	if _, err := c.Step(ctx, node.ClusterRequest{Step: step}); err != nil {
		return node.Status{}, err
	}
	return c.awaitStatus(ctx, stepTimeout, what, done)
}

// StopCluster stops Postgres on the primary and then on the other reachable members.
func (c Client) StopCluster(ctx context.Context) (node.Status, error) {
	down := func(s node.Status) bool {
		return !anyMember(s, func(m node.Member) bool { return m.State == node.StateFencing })
	}
	if s, err := c.stepAndAwait(ctx, node.StepStopPrimary, "the primary to stop", down); err != nil {
		return s, err
	}
	return c.stepAndAwait(ctx, node.StepStopStandbys, "the standbys to stop", down)
}

// StartCluster starts the standbys and then the primary, which therefore need not degrade.
func (c Client) StartCluster(ctx context.Context) (node.Status, error) {
	if s, err := c.Status(ctx); err != nil {
		return s, err
	}
	_, _ = c.awaitStatus(ctx, settleTime, "the agents", func(s node.Status) bool { return s.Known && s.Majority() })
	if _, err := c.Step(ctx, node.ClusterRequest{Step: node.StepStartStandbys}); err != nil {
		return node.Status{}, err
	}
	_, _ = c.awaitStatus(ctx, settleTime, "the standbys", func(s node.Status) bool {
		return !anyMember(s, func(m node.Member) bool { return m.InS && m.State == node.StateStopped })
	})
	return c.stepAndAwait(ctx, node.StepStartPrimary, "the primary to accept writes", func(s node.Status) bool { return s.Open })
}

// Recover makes this node the only member and waits until it is promoted.
func (c Client) Recover(ctx context.Context) (node.Status, error) {
	before, err := c.Status(ctx)
	if err != nil {
		return before, err
	}
	return c.stepAndAwait(ctx, node.StepRecover, "the promotion", func(s node.Status) bool {
		recovered := len(s.Members) == 1 || s.Primary == s.Asked && s.Epoch > before.Epoch // waiting members join at once
		return recovered && (s.Open || s.Mode == config.ModeRequired && s.Phase == cluster.PhaseConfirming)
	})
}
