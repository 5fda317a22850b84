package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// SwitchoverOptions controls Client.Switchover.
type SwitchoverOptions struct {
	// Target names the standby to promote, and is asked before each attempt.
	// If it is nil or returns "", the primary chooses.
	Target  func(api.Status) string
	Retry   time.Duration // how long to repeat a refused command; zero means one attempt
	Timeout time.Duration // how long to wait for the new primary

	RequireDrain bool // see cluster.Command
}

// Switchover replaces the primary of before, and returns the status once its successor accepts
// writes. It sends no command if another node has already taken over. A RefusedError means that
// the primary has not changed.
func (c Client) Switchover(ctx context.Context, before api.Status, o SwitchoverOptions) (api.Status, error) {
	const interval = 50 * time.Millisecond
	var s api.Status
	var final error
	err := wait.Retry(ctx, o.Retry, 2*interval, func() (err error) {
		if s, err = c.Status(ctx); err != nil || s.Primary != before.Primary {
			return err
		}
		before = s
		cmd := cluster.Command{Kind: cluster.Switchover, RequireDrain: o.RequireDrain}
		if o.Target != nil {
			cmd.Node = cluster.NodeID(o.Target(s))
		}
		_, err = c.Command(ctx, cmd)
		if _, refused := errors.AsType[*RefusedError](err); refused {
			return err
		}
		final = err // the outcome is unknown, so the command is not repeated
		return nil
	})
	if err = cmp.Or(err, final); err != nil {
		return s, err
	}
	err = wait.Retry(ctx, o.Timeout, interval, func() (err error) {
		if s, err = c.Status(ctx); err == nil && (!s.Open || s.Primary == before.Primary && s.Epoch <= before.Epoch) {
			err = errors.New("no new primary is accepting writes yet")
		}
		return err
	})
	switch {
	case err != nil:
		return s, fmt.Errorf("the switchover is still in progress: %w; see `holdfast status`", err)
	case s.Primary == before.Primary:
		return s, &RefusedError{fmt.Sprintf("switchover failed: %s is still the primary (epoch %d); no data was lost", s.Primary, s.Epoch)}
	}
	return s, nil
}

// ForceFailover sends a confirmed failover command, and returns the status once another primary accepts
// writes. It gives up when no member's WAL has advanced for patience.
func (c Client) ForceFailover(ctx context.Context, cmd cluster.Command, before api.Status, patience time.Duration) (api.Status, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stalled := time.AfterFunc(patience, cancel)
	defer stalled.Stop()
	refused := make(chan error, 1)
	go func() { // the agent replies only to refuse; success appears in the status
		_, err := Client{Socket: c.Socket, CommandTimeout: math.MaxInt64}.Command(ctx, cmd)
		if err != nil && ctx.Err() == nil {
			refused <- err
		}
	}()
	for last := before; ; {
		s, err := c.Status(ctx)
		if err == nil && s.Open && s.Epoch >= before.Epoch && s.Primary != before.Primary {
			return s, nil
		}
		if err == nil && !s.Open && walAdvanced(last, s) {
			last = s
			stalled.Reset(patience)
		}
		select {
		case err := <-refused:
			return s, err
		case <-ctx.Done():
			return s, errors.New("the command is still in progress: see `holdfast status`")
		case <-time.After(100 * time.Millisecond):
		}
	}
}
