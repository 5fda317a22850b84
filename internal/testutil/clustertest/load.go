package clustertest

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// Ack is one acknowledged row of the table ledger.
type Ack struct {
	ID int
	At time.Time
}

// Load is a client that inserts rows into whichever node is primary: up to 40 a second, or 100 in
// the long suite.
type Load struct {
	c    *Cluster
	stop func()

	mu   sync.Mutex
	acks []Ack
}

// StartLoad creates the table ledger and starts writing. The load knows the nodes that
// have been added so far.
func (c *Cluster) StartLoad() *Load {
	c.t.Helper()
	c.Primary().Exec(AppUser, "SET ROLE "+AppUser, "DROP TABLE IF EXISTS public.ledger", "CREATE TABLE public.ledger (id bigint PRIMARY KEY)")
	ctx, cancel := context.WithCancel(context.Background())
	var writer sync.WaitGroup
	l := &Load{c: c, stop: func() { cancel(); writer.Wait() }}
	nodes := slices.Clone(c.Nodes)
	writer.Go(func() {
		for id, i := 1, 0; ctx.Err() == nil; i++ {
			id = l.write(ctx, nodes[i%len(nodes)], id)
			time.Sleep(l.retryPause())
		}
	})
	c.t.Cleanup(l.stop)
	l.AwaitWrites()
	return l
}

// retryPause grows with an outage, so that failing logins do not take the CPU from its repair.
func (l *Load) retryPause() time.Duration {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.acks) == 0 {
		return 5 * time.Millisecond
	}
	return min(max(time.Since(l.acks[len(l.acks)-1].At)/50, 5*time.Millisecond), 100*time.Millisecond)
}

// write inserts rows on n until one fails, and returns the next unused id.
func (l *Load) write(ctx context.Context, n *Node, id int) int {
	config, err := pgconn.ParseConfig(n.AppDSN() + " target_session_attrs=read-write connect_timeout=2")
	if err != nil {
		l.c.t.Error(err)
		return id
	}
	warned := false // a cancelled synchronous wait returns success with a warning
	config.OnNotice = func(*pgconn.PgConn, *pgconn.Notice) { warned = true }
	conn, err := pgconn.ConnectConfig(ctx, config)
	if err != nil {
		return id
	}
	defer func() { _ = conn.Close(ctx) }()
	// A stop gives the last commit time to finish, because cancelling it raises wait-cancelled.
	commits, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	defer context.AfterFunc(ctx, func() { time.AfterFunc(5*time.Second, cancel) })()
	for ; ctx.Err() == nil; id++ {
		if err := conn.Exec(commits, "INSERT INTO public.ledger VALUES ("+strconv.Itoa(id)+")").Close(); err != nil || warned {
			return id + 1
		}
		l.mu.Lock()
		l.acks = append(l.acks, Ack{id, time.Now()})
		l.mu.Unlock()
		time.Sleep(writePause())
	}
	return id
}

// writePause bounds the load's CPU time, since the default suite runs several clusters at once.
func writePause() time.Duration {
	if testenv.Long() {
		return 10 * time.Millisecond
	}
	return 25 * time.Millisecond
}

// Acks returns the writes acknowledged so far.
func (l *Load) Acks() []Ack {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.acks)
}

// Forget drops the writes that were acknowledged after t, for a test that loses them on purpose.
func (l *Load) Forget(t time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.acks = slices.DeleteFunc(l.acks, func(a Ack) bool { return a.At.After(t) })
}

// AwaitWrites waits until ten more writes are acknowledged.
func (l *Load) AwaitWrites() {
	l.c.t.Helper()
	want := len(l.Acks()) + 10
	l.c.Eventually("writes", func() error {
		if len(l.Acks()) < want {
			return errors.New("the client's writes are not acknowledged")
		}
		return nil
	})
}

// Verify stops the load and fails the test if the primary lacks an acknowledged write.
// It returns the longest time between two acknowledgements.
func (l *Load) Verify() (longestGap time.Duration) {
	l.c.t.Helper()
	l.AwaitWrites()
	l.stop()
	var ids []string
	l.c.Eventually("the ledger", func() (err error) {
		ids, err = l.c.Primary().Query(AppUser, "SELECT id FROM public.ledger")
		return err
	})
	slices.Sort(ids)
	var lost []int
	for i, a := range l.acks {
		if _, found := slices.BinarySearch(ids, strconv.Itoa(a.ID)); !found {
			lost = append(lost, a.ID)
		}
		longestGap = max(longestGap, a.At.Sub(l.acks[max(0, i-1)].At))
	}
	if len(lost) > 0 {
		l.c.t.Errorf("acknowledged writes were lost: %v", lost)
	}
	l.c.t.Logf("%d writes acknowledged, %d lost, longest gap %s", len(l.acks), len(lost), longestGap.Round(time.Millisecond))
	return longestGap
}
