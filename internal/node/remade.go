package node

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// This file is about making this node's directory anew, as far as that is not the instance's.

// atOnce is how soon an attempt fails of which the next may do: the primary that is
// copied may be about to start.
const atOnce = 5 * time.Second

// remade keeps for status how an attempt to make the directory from the primary's ended.
// After a failure it waits: the core tries again at once, and what failed may have copied a lot.
func (a *agent) remade(ctx context.Context, id uint64, took time.Duration, err error) {
	a.mu.Lock()
	switch {
	case err == nil:
		a.failed, a.failedOnce = nil, false
	case !a.failedOnce && took < atOnce:
		a.failedOnce = true
	default:
		a.failedOnce = true
		a.failed = &Failure{At: time.Now(), Why: strings.Join(strings.Fields(err.Error()), " "), id: id}
		a.log.Warn("rewind or clone failed; retrying", "why", err)
	}
	a.mu.Unlock()
	if err == nil {
		return
	}
	select {
	case <-time.After(4 * a.timing.Retry):
	case <-ctx.Done():
	}
}

// spare says whether the directory may go before there is another: S could replace the
// primary without it, or a person gave it up.
func (a *agent) spare() bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	r := a.view.Register
	n, _ := r.Node(a.self)
	return n.Reinit || slices.ContainsFunc(r.S, func(m cluster.Member) bool {
		return m.Node != a.self && m.Node != r.Primary.Node && a.heard[m.Node].Member == m && time.Since(a.heardAt[m.Node]) < 2*a.timing.Suspect // in S is not alive
	})
}
