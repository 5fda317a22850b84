package clustertest

import (
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/ledger"
)

// Load is a client that inserts up to 40 rows a second into whichever node is primary.
type Load struct {
	*ledger.Load
	c *Cluster
}

// StartLoad creates the table ledger and starts writing. The load knows the nodes that
// have been added so far.
func (c *Cluster) StartLoad() *Load {
	c.t.Helper()
	c.Primary().Exec(AppUser, "SET ROLE "+AppUser, "DROP TABLE IF EXISTS public.ledger", "CREATE TABLE public.ledger (id bigint PRIMARY KEY)")
	var dsns []string
	for _, n := range c.Nodes {
		dsns = append(dsns, n.AppDSN()+" target_session_attrs=read-write connect_timeout=2")
	}
	l := &Load{c: c, Load: ledger.Start(c.t, ledger.Client{Servers: ledger.Servers(c.t, dsns...), Pause: 25 * time.Millisecond})}
	l.AwaitWrites()
	return l
}

// AwaitWrites waits until ten more writes are acknowledged.
func (l *Load) AwaitWrites() {
	l.c.t.Helper()
	now := time.Now()
	l.c.Eventually("writes", func() error { return l.Wrote(10, now) })
}

// Verify stops the load and fails the test if the primary lacks an acknowledged write.
// It returns the longest time between two acknowledgements.
func (l *Load) Verify() (longestGap time.Duration) {
	l.c.t.Helper()
	l.AwaitWrites()
	l.Stop()
	var ids []string
	l.c.Eventually("the ledger", func() (err error) {
		ids, err = l.c.Primary().Query(AppUser, "SELECT id FROM public.ledger")
		return err
	})
	l.Acks().Require(l.c.t, ids)
	return l.Acks().LongestGap(time.Time{})
}
