package diagnose

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// recover tries to come back after an error in the middle, until the time is
// over. It is true when the same run of the same server is back, and sampling
// may go on: its counters still are what they were.
func (c *collector) recover(ctx context.Context, cause error) bool {
	lost := &Interrupted{AtS: c.at().Seconds()}
	c.ev.Lost = lost
	before := c.s.id
	hung := isTimeout(cause)
	c.s.close()
	var last error
	for tries := 1; ; tries++ {
		attempt, cancel := context.WithTimeout(ctx, min(2*time.Second, c.opts.deadline))
		s, err := open(attempt, c.cfg, c.opts.deadline)
		cancel()
		if err == nil {
			lost.Alive = true
			return c.resume(s, before, lost, cause)
		}
		last = err
		// Twice at least: the first may have waited while this program itself stood still.
		if c.at() >= c.opts.For && tries > 1 || !wait.Sleep(ctx, 250*time.Millisecond) {
			break
		}
	}
	lost.What, lost.Text = c.gone(last, hung, cause)
	return false
}

// resume compares who answers now with who answered before.
func (c *collector) resume(s *session, before identity, lost *Interrupted, cause error) bool {
	now := s.id
	xacts, spent := c.s.xacts, c.s.spent
	c.s = s
	c.s.xacts, c.s.spent = c.s.xacts+xacts, c.s.spent+spent
	back := c.at().Seconds() - lost.AtS
	switch {
	case now.system != before.system && now.system != "" && before.system != "":
		lost.What = FailedOver
		lost.Text = fmt.Sprintf("after %.1f s the same address leads to another database cluster (system identifier %s instead of %s)", back, now.system, before.system)
	case before.recovery && !now.recovery:
		lost.What = FailedOver
		lost.Text = fmt.Sprintf("the standby was promoted and is a primary on timeline %s now; it answered again after %.1f s", now.timeline, back)
	case !before.recovery && now.recovery:
		lost.What = FailedOver
		lost.Text = fmt.Sprintf("the address leads to a standby now, after %.1f s: the primary is elsewhere", back)
	case now.timeline != before.timeline && now.timeline != "" && before.timeline != "",
		now.addr != before.addr && !now.started.Equal(before.started):
		lost.What = FailedOver
		lost.Text = fmt.Sprintf("another server answers as primary on timeline %s (before: %s), after %.1f s", now.timeline, before.timeline, back)
	case !now.started.Equal(before.started):
		lost.What = Restarted
		lost.Text = fmt.Sprintf("the server restarted (%s) and answered again after %.1f s; its statistics may have been reset", lastWords(cause), back)
	case now.worker != nil && before.worker != nil && !now.worker.Equal(*before.worker):
		lost.What = Restarted
		lost.Text = fmt.Sprintf("a server process crashed and recovery took %.1f s; statistics were reset; check the server log", back)
	default:
		return c.carryOn(lost, cause, back)
	}
	return false
}

// carryOn goes on with the same server: only the connection was lost.
func (c *collector) carryOn(lost *Interrupted, cause error, back float64) bool {
	lost.What = ConnectionLost
	lost.Text = fmt.Sprintf("the connection was lost (%s) and restored after %.1f s; the server kept running", lastWords(cause), back)
	if isTimeout(cause) {
		lost.What = Hangs
		lost.Text = fmt.Sprintf("the server did not answer for %.1f s and then resumed", back+c.opts.deadline.Seconds())
	}
	if c.m != nil && !c.s.id.pooler {
		// Another backend: its processor time counts from its own beginning.
		spent := time.Duration(0)
		if old, ok := c.m.ownCPU(); ok {
			spent = old - c.cpuLoop
		}
		c.m.backend = c.s.id.pid
		if now, ok := c.m.ownCPU(); ok {
			c.cpuLoop = now - spent
		}
	}
	return true
}

// gone puts a server that did not come back into words.
func (c *collector) gone(last error, hung bool, cause error) (what Failure, text string) {
	reason, say := describeFailure(c.cfg, last)
	after := c.at().Seconds() - c.ev.Lost.AtS
	switch reason {
	case Hangs:
		if hung {
			return Hangs, fmt.Sprintf("the server has not answered queries or new connections for %.0f s; check the server and the network", after+c.opts.deadline.Seconds())
		}
		return Hangs, fmt.Sprintf("the connection broke (%s) and new connections timed out for %.0f s; check the host and the network", lastWords(cause), after)
	case Unreachable:
		if hung && c.s.id.pooler {
			return Hangs, "the pooler stopped responding: " + say
		}
	case Starting:
		return Restarted, fmt.Sprintf("the server went down (%s) and is not back after %.0f s: %s", lastWords(cause), after, say)
	case Refuses, NotPostgres:
		return Refuses, fmt.Sprintf("the connection was lost (%s), and a new login is refused: %s", lastWords(cause), say)
	}
	return Died, fmt.Sprintf("the server died (%s) and is not back after %.0f s: %s", lastWords(cause), after, say)
}

// lastWords are what the server said when the connection ended.
func lastWords(err error) string {
	var pe *pgconn.PgError
	switch {
	case errors.As(err, &pe):
		return redact(pe.Message, "")
	case isTimeout(err):
		return "timed out"
	}
	return "connection closed unexpectedly"
}
