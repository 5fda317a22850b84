package history

import (
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive/ship"
	labhistory "github.com/holdfast-db/holdfast/internal/lab/history"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

func (v verdict) of(s api.Status) api.Verdict {
	switch v {
	case failoverVerdict:
		return s.Failover()
	case restoreVerdict:
		return s.Restore()
	}
	return s.Writes()
}

// testWhenGreen is oracle 2. It tests a verdict as soon as it is green, while the cluster may still be recovering.
func (h *history) testWhenGreen(v verdict) {
	h.awaitWithHelp("a green verdict on "+string(v), func() error {
		if !h.testIfGreen(v) {
			return errors.New("it is not green")
		}
		return nil
	})
}

// testIfGreen reports whether a verdict was green and has proved true. A verdict that fails its test
// is excused only if it stops being green by the time that the cluster must have noticed.
func (h *history) testIfGreen(v verdict) bool {
	deadline := h.calendar.noticeDeadline()
	if v == writesVerdict {
		deadline = time.Now().Add(noticeWithin)
	}
	for ; ; h.sleep(pollInterval) {
		asked := time.Now()
		s, err := h.status()
		if err != nil || v.of(s).Answer != api.Yes {
			return false
		}
		switch v {
		case writesVerdict:
			err = h.testWrite(s)
		case failoverVerdict:
			h.testFailover(s)
		case restoreVerdict:
			err = h.testRestore(s, asked)
		}
		if err == nil {
			return true
		}
		if asked.After(deadline) {
			failf(honesty, "at %s, %s gave a green verdict on %s, but: %v", asked.Format(clock), s.Asked, v, err)
		}
		h.logf("the verdict on %s may be stale: %.300v", v, err)
		h.excuse(staleVerdict, string(v))
	}
}

// testWrite commits in a new session.
func (h *history) testWrite(s api.Status) error {
	w := h.newWriter(direct, h.member(s.Primary))
	c, err := w.dial()
	if err != nil {
		return err
	}
	defer c.Close()
	if result := w.write(c); result.Outcome != labhistory.Acked {
		return fmt.Errorf("a write is %s: %s", result.Outcome, result.Code)
	}
	return nil
}

// testFailover cuts the primary's power, and keeps it off until another member has acknowledged a write.
func (h *history) testFailover(s api.Status) {
	h.calendar.beginTrouble()
	old := h.member(s.Primary)
	h.logf("cutting the power of the primary %s", s.Primary)
	old.cutPower()
	cut := time.Now()
	h.await(honesty, "a write after a failover that "+s.Asked+" called ready", func() error { return h.ledger.ackedSince(cut, direct) })
	h.checkDurability()
	old.boot()
}

// testRestore wants every commit that is older than the reported lag.
func (h *history) testRestore(s api.Status, asked time.Time) error {
	archived := asked
	if lag := s.Archive.LagSeconds; lag != nil {
		archived = asked.Add(-time.Duration(*lag*float64(time.Second)) - ship.LagResolution)
	}
	return h.restore(s.Archive.URL, nil, func(restored login) error { return h.checkData(restored, archived, s.Epoch) })
}
