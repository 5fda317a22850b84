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
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// This file has the procedures behind `holdfast cluster`. Each step is idempotent, so an
// interrupted procedure is finished by running it again.

const (
	stepTimeout = 2 * time.Minute  // for a step's result
	settleTime  = 15 * time.Second // for what only makes the next step smoother
)

// Step runs one step on the agent and returns the text of its reply.
func (c Client) Step(ctx context.Context, q api.ClusterRequest) (string, error) {
	r, err := c.step(ctx, q)
	if err != nil {
		return "", err
	}
	return r.Text, nil
}

func (c Client) step(ctx context.Context, q api.ClusterRequest) (r api.Reply, err error) {
	switch err := c.Call(ctx, http.MethodPost, api.PathCluster, q, &r); {
	case err != nil:
		return r, err
	case r.Unknown:
		return r, errors.New(r.Text)
	case !r.OK:
		return r, &RefusedError{r.Text}
	}
	return r, nil
}

// awaitStatus polls until done accepts the status. It outlasts a restart of the agent.
func (c Client) awaitStatus(ctx context.Context, within time.Duration, what string, done func(api.Status) bool) (api.Status, error) {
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

func anyMember(s api.Status, match func(api.Member) bool) bool {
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
	_, _ = c.awaitStatus(ctx, settleTime, "Raft leadership", func(s api.Status) bool {
		return anyMember(s, func(m api.Member) bool { return m.Leads && m.Node != name })
	})
	// A switchover drops the standbys that reconnect late, so a refusal may be momentary.
	if err := c.retryRefused(ctx, func(api.Status) error {
		_, err := c.Step(ctx, api.ClusterRequest{Step: api.StepLeave, Node: cluster.NodeID(name)})
		return err
	}); err != nil {
		return err
	}
	_, err = c.awaitStatus(ctx, stepTimeout, "the removal of "+name, func(s api.Status) bool { return slices.Contains(s.Removed, name) })
	return err
}

// retryRefused repeats try for settleTime while it is refused.
func (c Client) retryRefused(ctx context.Context, try func(api.Status) error) (err error) {
	_, waitErr := c.awaitStatus(ctx, settleTime, "the agent", func(s api.Status) bool {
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
func (c Client) switchAway(ctx context.Context, from api.Status) (api.Status, error) {
	start := time.Now()
	return c.Switchover(ctx, from, SwitchoverOptions{Retry: settleTime, Timeout: stepTimeout, Target: func(s api.Status) (target string) {
		for _, m := range s.Members {
			if m.Promotable && time.Since(start) < settleTime/3 { // if it does not catch up, the primary chooses
				target = m.Node
			}
		}
		return target
	}})
}

// SetReplication runs StepSet and waits until the primary has applied it, if it can now.
func (c Client) SetReplication(ctx context.Context, q api.ClusterRequest) (api.Status, error) {
	q.Step = api.StepSet
	if _, err := c.Step(ctx, q); err != nil {
		return api.Status{}, err
	}
	return c.awaitStatus(ctx, stepTimeout, "the primary to apply it", func(s api.Status) bool {
		spare := anyMember(s, func(m api.Member) bool { return m.SameZone && m.State == api.StateStreaming })
		return !s.Open || s.K == s.WantK || len(s.S) < s.WantK && !spare
	})
}

func (c Client) stepAndAwait(ctx context.Context, step api.ClusterStep, what string, done func(api.Status) bool) (api.Status, error) {
	if _, err := c.Step(ctx, api.ClusterRequest{Step: step}); err != nil {
		return api.Status{}, err
	}
	return c.awaitStatus(ctx, stepTimeout, what, done)
}

// StopCluster stops Postgres on the primary and then on the other reachable members.
func (c Client) StopCluster(ctx context.Context) (api.Status, error) {
	down := func(s api.Status) bool {
		return !anyMember(s, func(m api.Member) bool { return m.State == api.StateFencing })
	}
	if s, err := c.stepAndAwait(ctx, api.StepStopPrimary, "the primary to stop", down); err != nil {
		return s, err
	}
	return c.stepAndAwait(ctx, api.StepStopStandbys, "the standbys to stop", down)
}

// StartCluster starts the standbys and then the primary, which therefore need not degrade.
func (c Client) StartCluster(ctx context.Context) (api.Status, error) {
	if s, err := c.Status(ctx); err != nil {
		return s, err
	}
	_, _ = c.awaitStatus(ctx, settleTime, "the agents", func(s api.Status) bool { return s.Known && s.Majority() })
	if _, err := c.Step(ctx, api.ClusterRequest{Step: api.StepStartStandbys}); err != nil {
		return api.Status{}, err
	}
	_, _ = c.awaitStatus(ctx, settleTime, "the standbys", func(s api.Status) bool {
		return !anyMember(s, func(m api.Member) bool { return m.InS && m.State == api.StateStopped })
	})
	return c.stepAndAwait(ctx, api.StepStartPrimary, "the primary to accept writes", func(s api.Status) bool { return s.Open })
}

// Recover makes this node the only member and waits until it is promoted. confirm gets what may be lost.
func (c Client) Recover(ctx context.Context, allowUnreplayed bool, confirm func(warning string) error) (api.Status, error) {
	before, err := c.Status(ctx)
	if err != nil {
		return before, err
	}
	check, err := c.step(ctx, api.ClusterRequest{Step: api.StepCheckRecover, AllowUnreplayed: allowUnreplayed})
	if err == nil && check.Text != "" {
		err = confirm(check.Text)
	}
	if err != nil {
		return before, err
	}
	if _, err = c.step(ctx, api.ClusterRequest{Step: api.StepRecover, Consent: check.Consent, AllowUnreplayed: allowUnreplayed}); err != nil {
		if _, refused := errors.AsType[*RefusedError](err); !refused { // the agent may have got the request
			err = &UnfinishedRecoveryError{err}
		}
		return before, err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	silence := time.AfterFunc(agentGoneAfter, func() { cancel(errAgentGone) })
	defer silence.Stop()
	replays := check.Consent != nil && check.Consent.Replay
	s, err := c.awaitPromotion(ctx, before, replays, func(s api.Status) bool {
		silence.Reset(agentGoneAfter)
		recovered := len(s.Members) == 1 || s.Primary == s.Asked && s.Epoch > before.Epoch // waiting members join at once
		return !s.Recovering && (s.RecoveryAbandoned != "" || recovered && (s.Open || s.Mode == config.ModeRequired && s.Phase == cluster.PhaseConfirming))
	})
	switch {
	case err != nil && ctx.Err() != nil:
		err = &UnfinishedRecoveryError{context.Cause(ctx)}
	case err != nil:
		err = &UnfinishedRecoveryError{err}
	case s.RecoveryAbandoned != "":
		err = &RefusedError{"the recovery was rolled back: " + s.RecoveryAbandoned}
	}
	return s, err
}

// awaitPromotion is awaitStatus for a recovery, and waits on while WAL is fetched or replayed. A
// survivor knows no cluster state while it fetches, and gives up by itself if the archive stalls.
func (c Client) awaitPromotion(ctx context.Context, last api.Status, replays bool, done func(api.Status) bool) (api.Status, error) {
	for {
		s, err := c.awaitStatus(ctx, stepTimeout, "the promotion", done)
		fetches := replays && s.Recovering && !s.Known
		if err == nil || ctx.Err() != nil || !fetches && !walAdvanced(last, s) {
			return s, err
		}
		last = s
	}
}

// walAdvanced reports whether a member that answers has received or replayed WAL since before.
func walAdvanced(before, now api.Status) bool {
	return anyMember(now, func(m api.Member) bool {
		return m.LSN != "" && !anyMember(before, func(was api.Member) bool {
			return was.Node == m.Node && was.LSN == m.LSN && was.Replayed == m.Replayed
		})
	})
}

// agentGoneAfter is longer than the agent's own restarts during a recovery.
const agentGoneAfter = 30 * time.Second

var errAgentGone = errors.New("the agent has stopped answering: start it, and run `holdfast status`")

// UnfinishedRecoveryError means that a recovery has begun and its outcome is unknown.
type UnfinishedRecoveryError struct{ Cause error }

func (e *UnfinishedRecoveryError) Error() string { return e.Cause.Error() }
func (e *UnfinishedRecoveryError) Unwrap() error { return e.Cause }
