package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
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
