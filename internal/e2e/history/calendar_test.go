package history

import (
	"slices"
	"strings"
	"sync"
	"time"
)

// period is a span of time. A zero end means that it has not ended.
type period struct{ from, to time.Time }

func since(t time.Time) period { return period{from: t} }

func (p period) endsBefore(t time.Time) bool { return !p.to.IsZero() && p.to.Before(t) }
func (p period) overlaps(q period) bool      { return !p.endsBefore(q.from) && !q.endsBefore(p.from) }

// calendar records when warnings and errors are excused, and the errors of the pooled client.
type calendar struct {
	mu           sync.Mutex
	troubles     []period // from a fault until the cluster is healthy
	downtimes    []period // planned, and longer than a proxy holds its clients
	pooledErrors []pooledError
	noticeBy     time.Time // until then, the cluster may not know of a change behind its back
}

type pooledError struct {
	period
	text string
}

// noticeWithin is how long the cluster may take to notice a damaged object, a changed file or a
// dead primary, on a busy machine.
const noticeWithin = 15 * time.Second

func (c *calendar) beginTrouble() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if n := len(c.troubles); n == 0 || !c.troubles[n-1].to.IsZero() {
		c.troubles = append(c.troubles, since(time.Now()))
	}
}

func (c *calendar) endTrouble() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if n := len(c.troubles); n > 0 && c.troubles[n-1].to.IsZero() {
		c.troubles[n-1].to = time.Now()
	}
}

// troubled reports whether a fault may have had effects in p.
func (c *calendar) troubled(p period) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.ContainsFunc(c.troubles, p.overlaps)
}

// beginDowntime excuses the one error that the manual names for a cluster without a primary.
func (c *calendar) beginDowntime() (end func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	i := len(c.downtimes)
	c.downtimes = append(c.downtimes, since(time.Now()))
	return func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.downtimes[i].to = time.Now()
	}
}

func (c *calendar) allowTimeToNotice() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.noticeBy = time.Now().Add(noticeWithin)
}

func (c *calendar) noticeDeadline() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.noticeBy
}

func (c *calendar) addPooledError(p period, text string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.pooledErrors = append(c.pooledErrors, pooledError{p, text})
}

// noPrimary is the SQLSTATE that a proxy gives a client that it has held for too long.
const noPrimary = "57P03"

// errorsByExcuse returns the pooled client's errors. Those that neither a fault nor the manual
// explains have the empty key.
func (c *calendar) errorsByExcuse() map[excuse][]string {
	c.mu.Lock()
	defer c.mu.Unlock()
	all := map[excuse][]string{}
	for _, e := range c.pooledErrors {
		var kind excuse
		switch {
		case strings.Contains(e.text, noPrimary) && slices.ContainsFunc(c.downtimes, e.overlaps):
			kind = errorInDowntime
		case slices.ContainsFunc(c.troubles, e.overlaps):
			kind = errorInFault
		}
		all[kind] = append(all[kind], e.to.Format(clock)+" "+e.text)
	}
	return all
}
