package agent

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	heartbeatInterval = 2 * time.Millisecond
	// minUncertainty is the least time for which a server may have outlived its last heartbeat.
	minUncertainty = 100 * time.Millisecond

	beatAlive    = '.'
	beatShutdown = 'x' // the agent received SIGTERM
)

// Heartbeat times a power cut on this process's clock.
type Heartbeat struct {
	stream *stream

	mu       sync.Mutex
	last     time.Time
	gap      time.Duration // the longest between two beats
	shutdown bool
}

// Heartbeat announces a power cut. The agent sends a byte every 2 ms until Close.
func (c *Client) Heartbeat(ctx context.Context) (*Heartbeat, error) {
	st, _, err := c.server().open(ctx, request{Op: opHeartbeat}, exchange{})
	if err != nil {
		return nil, err
	}
	c.cutting.Store(true)
	h := &Heartbeat{stream: st, last: time.Now()}
	go func() {
		beats := make([]byte, 512)
		for {
			n, err := st.Read(beats)
			if err != nil {
				return
			}
			h.mu.Lock()
			h.gap, h.last = max(h.gap, time.Since(h.last)), time.Now()
			h.shutdown = n > 0 && beats[n-1] == beatShutdown
			h.mu.Unlock()
		}
	}()
	return h, nil
}

// Close stops the heartbeat.
func (h *Heartbeat) Close() { h.stream.cancel() }

// AwaitSilence returns when no beat has arrived for quiet. began is the last beat.
// confirmed adds the time for which a running server might have sent none.
func (h *Heartbeat) AwaitSilence(ctx context.Context, quiet time.Duration) (began, confirmed time.Time, err error) {
	// Two looks in a row, because this process may itself have been stalled.
	for silent := 0; silent < 2; {
		if !wait.Sleep(ctx, 10*time.Millisecond) {
			return began, confirmed, fmt.Errorf("the server is still running; check that the power-off command names it: %w", context.Cause(ctx))
		}
		h.mu.Lock()
		began, confirmed = h.last, h.last.Add(max(minUncertainty, 2*h.gap))
		shutdown := h.shutdown
		h.mu.Unlock()
		if shutdown {
			return began, confirmed, errors.New("the server shut down cleanly, which flushes its disks; use a command that cuts the power")
		}
		silent++
		if time.Since(began) < quiet || time.Now().Before(confirmed) {
			silent = 0
		}
	}
	return began, confirmed, nil
}
