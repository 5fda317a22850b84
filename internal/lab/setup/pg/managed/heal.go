package managed

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	pgdriver "github.com/holdfast-db/holdfast/internal/lab/driver/pg"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// How a setup heals is its own affair. The lab looks on: it asks each server
// whether it is a standby, and believes that one is the primary when its agent
// says so and a commit comes back from it.

const (
	lookAgain    = 25 * time.Millisecond // between two looks at a server: they cost what is looked at
	askDeadline  = time.Second           // of one look, which a frozen server does not answer
	canaryWithin = 2 * time.Second       // of a commit that shows that a server takes writes
	canaryAfter  = time.Second           // it was promoted: the clients whose outage is measured go first
	readyAgain   = 100 * time.Millisecond
)

// Canary is a commit that leaves nothing behind and yet waits as any other does.
const Canary = "SELECT pg_logical_emit_message(true, 'holdfast-lab', 'canary')::text"

// sighting is a server that was seen not to be a standby.
type sighting struct {
	member int
	at     time.Time
}

// find waits until a member other than not (-1: any) is the primary and takes
// writes. promoted is when it was first seen not to be a standby.
func (c *Cluster) find(ctx context.Context, not int) (prim int, promoted time.Time, err error) {
	ctx, cancel := c.Env.Within(ctx, healDeadline)
	defer cancel()
	seen := make(chan sighting)
	told := map[int]string{} // why not, in short: it is asked again and again
	for i := range c.Members {
		if i != not {
			go c.look(ctx, i, seen)
		}
	}
	for {
		select {
		case <-ctx.Done():
			return -1, promoted, fmt.Errorf("%w: no server accepts writes: %w", setup.ErrNoStart, context.Cause(ctx))
		case s := <-seen:
			wait.Sleep(ctx, time.Until(s.at.Add(canaryAfter)))
			if err := c.confirm(ctx, s.member); err != nil {
				if why := fmt.Sprintf("%.60s", err); told[s.member] != why {
					told[s.member] = why
					c.Env.Trace("%s is neither a standby nor a working primary: %v", c.Members[s.member].PG.Name, err)
				}
				continue
			}
			c.primary = s.member
			return s.member, s.at, nil
		}
	}
}

// look tells of a server that is no standby, again and again, until ctx ends.
// It keeps its session: a new one for each look would cost more than all else.
func (c *Cluster) look(ctx context.Context, i int, seen chan<- sighting) {
	var conn *pgx.Conn
	closeConn := func() {
		if conn != nil {
			closing, cancel := context.WithTimeout(context.WithoutCancel(ctx), askDeadline)
			_ = conn.Close(closing)
			cancel()
			conn = nil
		}
	}
	defer closeConn()
	var first time.Time
	for ctx.Err() == nil {
		asked := time.Now()
		standby, err := func() (standby bool, err error) {
			asking, cancel := c.Env.Within(ctx, askDeadline)
			defer cancel()
			if conn == nil {
				if conn, err = c.Members[i].PG.Connect(asking); err != nil {
					conn = nil
					return false, err
				}
			}
			return standby, conn.QueryRow(asking, "SELECT pg_is_in_recovery()").Scan(&standby)
		}()
		pause := max(lookAgain, c.backoff(asked))
		switch {
		case err != nil:
			closeConn()
			first = time.Time{}
		case standby:
			first = time.Time{}
		default:
			if first.IsZero() {
				first = time.Now()
			}
			select {
			case seen <- sighting{i, first}:
			case <-ctx.Done():
			}
		}
		wait.Sleep(ctx, pause)
	}
}

// backoff is the pause after a poll that keeps polling from saturating a slow host, such as an
// emulated one. It is negligible where a poll takes a millisecond.
func (c *Cluster) backoff(asked time.Time) time.Duration {
	if c.Env.TimeoutFactor <= 1 {
		return 0
	}
	return min(20*time.Since(asked), 2*time.Second)
}

// confirm says why a server that is no standby is not the primary.
func (c *Cluster) confirm(ctx context.Context, i int) error {
	m := c.Members[i]
	ctx, cancel := c.Env.Within(ctx, canaryWithin)
	defer cancel()
	if err := c.Product.Health(m).Get(ctx, "/primary"); err != nil {
		return err
	}
	if _, err := m.PG.QueryText(ctx, Canary); err != nil {
		return fmt.Errorf("test commit: %w", err)
	}
	return nil
}

// full waits until there is a primary, every other member whose host has power
// streams from it and holds what it holds, and those are counted that should be.
func (c *Cluster) full(ctx context.Context) error {
	ctx, cancel := c.Env.Within(ctx, fullDeadline)
	defer cancel()
	for {
		i, _, err := c.find(ctx, -1)
		if err != nil {
			return err
		}
		// The role may move on meanwhile, so the primary is looked for again.
		trying, done := c.Env.Within(ctx, 10*time.Second)
		err = c.streaming(trying, c.Members[i])
		done()
		if err == nil {
			return nil
		}
		if ctx.Err() != nil {
			return fmt.Errorf("%w: %w (last: %w)", setup.ErrNotWhole, context.Cause(ctx), err)
		}
	}
}

// streaming waits until all other members that have power follow prim.
func (c *Cluster) streaming(ctx context.Context, prim *Member) error {
	want := 0
	for _, m := range c.Members {
		if m != prim && setup.Powered(m.Host) {
			want++
		}
	}
	if want == 0 {
		return nil
	}
	end, err := prim.PG.QueryText(ctx, "SELECT pg_current_wal_flush_lsn()::text")
	if err != nil {
		return err
	}
	q := "SELECT (count(*) || ' of ' || count(*) FILTER (WHERE sync_state IN ('sync', 'quorum')))::text FROM pg_stat_replication" +
		" WHERE state = 'streaming' AND flush_lsn >= '" + end + "'"
	return setup.Until(ctx, fmt.Sprintf("%d members follow %s", want, prim.PG.Name), func() (done bool, _ error) {
		defer func(asked time.Time) {
			if !done {
				wait.Sleep(ctx, c.backoff(asked))
			}
		}(time.Now())
		v, err := prim.PG.QueryText(ctx, q)
		if err != nil {
			return false, err
		}
		var streams, waited int
		if _, err := fmt.Sscanf(v, "%d of %d", &streams, &waited); err != nil {
			return false, err
		}
		if streams < want || waited < c.Product.Synchronous(want) {
			return false, fmt.Errorf("%d streaming, %d synchronous", streams, waited)
		}
		err = c.rank(ctx, prim)
		return err == nil, err
	})
}

// rank notes which standby commits wait for: that one comes first.
func (c *Cluster) rank(ctx context.Context, prim *Member) error {
	v, err := prim.PG.QueryText(ctx, "SELECT client_addr::text FROM pg_stat_replication WHERE sync_state IN ('sync', 'quorum') ORDER BY sync_state DESC, client_addr LIMIT 1")
	if err != nil {
		return err
	}
	addr, _, _ := strings.Cut(v, "/")
	c.sync = slices.IndexFunc(c.Members, func(m *Member) bool { return m.Host.Addr() == addr })
	if c.sync < 0 {
		return fmt.Errorf("no synchronous standby has the address %q", addr)
	}
	return nil
}

// healed waits for a primary other than not and says what happened since.
func (c *Cluster) healed(ctx context.Context, not int, since time.Time) (setup.Recovery, error) {
	before := c.primary
	i, promoted, err := c.find(ctx, not)
	rec := setup.Recovery{How: "automatic: recovery did not finish in time"}
	if err != nil {
		return rec, err
	}
	rec.Done = time.Now()
	name := c.Members[i].PG.Name
	rec.How = "automatic: " + name + " stayed the primary"
	if i != before {
		rec.Promoted = promoted
		rec.How = "automatic: " + name + " became the primary"
		for _, m := range c.Members {
			if at := m.log.After(since); !at.IsZero() && at.Before(promoted) && (rec.Detected.IsZero() || at.Before(rec.Detected)) {
				rec.Detected = at
			}
		}
	}
	return rec, nil
}

// meanwhile is healed while do runs: looked for afterwards, a primary that do has
// brought about would seem to have come as late.
func (c *Cluster) meanwhile(ctx context.Context, not int, since time.Time, do func() error) (rec setup.Recovery, err error) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	seen := make(chan struct{})
	go func() {
		defer close(seen)
		rec, err = c.healed(ctx, not, since)
	}()
	if failed := do(); failed != nil {
		stop()
		<-seen
		return setup.Recovery{}, failed
	}
	// The deadline counts from here: real servers can take longer than that to boot.
	rest, cancel := c.Env.Within(ctx, healDeadline)
	defer cancel()
	<-seen
	if errors.Is(err, setup.ErrNoStart) && rest.Err() == nil {
		return c.healed(rest, not, since)
	}
	return rec, err
}

// Recover waits until another member took over from the one whose host is off.
func (c *Cluster) Recover(ctx context.Context) (setup.Recovery, error) {
	return c.healed(ctx, c.primary, time.Now())
}

// TakeOver is the same: whether the former primary is alive is the setup's affair.
func (c *Cluster) TakeOver(ctx context.Context) (setup.Recovery, error) {
	rec, err := c.Recover(ctx)
	return rec, notTaken(ctx, err)
}

// notTaken is the error of a wait for another primary than one that is alive:
// that there is none does not mean that the setup is gone.
func notTaken(ctx context.Context, err error) error {
	if errors.Is(err, setup.ErrNoStart) && ctx.Err() == nil {
		return fmt.Errorf("%w within %s", setup.ErrNotTaken, healDeadline)
	}
	return err
}

func (c *Cluster) Settle(ctx context.Context, since time.Time) (setup.Recovery, error) {
	return c.healed(ctx, -1, since)
}

// PowerOn gives a host its power back, and starts what runs there.
func (c *Cluster) PowerOn(ctx context.Context, h place.Host) error {
	m := c.on(h)
	if m == nil {
		return fmt.Errorf("%s is not a host of the setup", h.Name())
	}
	_, _, err := c.powerOn(ctx, m)
	return err
}

func (c *Cluster) Rejoin(ctx context.Context) (setup.Recovery, error) {
	return c.back(ctx, c.Members...)
}

func (c *Cluster) Return(ctx context.Context, h place.Host) (setup.Recovery, error) {
	m := c.on(h)
	if m == nil {
		return setup.Recovery{}, fmt.Errorf("%s is not a host of the setup", h.Name())
	}
	return c.back(ctx, m)
}

// back powers members on that are off and waits until they have joined.
func (c *Cluster) back(ctx context.Context, ms ...*Member) (setup.Recovery, error) {
	var rec setup.Recovery
	var on, copied []string
	for _, m := range ms {
		pc, ok := m.Host.(place.PowerCycler)
		if !ok || pc.Powered() {
			continue
		}
		empty, operator, err := c.powerOn(ctx, m)
		if err != nil {
			return rec, err
		}
		rec.Operator = rec.Operator || operator
		on = append(on, m.PG.Name)
		if empty {
			copied = append(copied, m.PG.Name)
		}
	}
	if err := c.full(ctx); err != nil {
		return rec, err
	}
	rec.Done = time.Now()
	rec.How = "automatic: all members follow the primary"
	if len(on) > 0 {
		rec.How = "automatic: " + strings.Join(on, ", ") + " was powered on and rejoined"
	}
	if len(copied) > 0 {
		rec.How += ", recloned"
	}
	if rec.Operator {
		rec.How += "; the lost member had to be replaced manually"
	}
	return rec, nil
}

func (c *Cluster) RecoverAll(ctx context.Context, order []place.Host) (setup.Recovery, error) {
	var names []string
	rec, err := c.meanwhile(ctx, -1, time.Now(), func() error {
		for i, h := range order {
			m := c.on(h)
			if m == nil {
				return fmt.Errorf("%s is not a host of the setup", h.Name())
			}
			if i > 0 {
				wait.Sleep(ctx, pg.PowerOnInterval)
			}
			if _, _, err := c.powerOn(ctx, m); err != nil {
				return err
			}
			names = append(names, h.Name())
		}
		return nil
	})
	rec.How += " after all hosts were powered on (" + strings.Join(names, ", ") + ")"
	return rec, err
}

// Switchover hands the primary's role to a standby that the lab picks: the one
// that commits wait for, since only that one may have it everywhere.
func (c *Cluster) Switchover(ctx context.Context) (setup.Recovery, error) {
	if err := c.full(ctx); err != nil {
		return setup.Recovery{}, err
	}
	if err := c.ready(ctx, c.Members[c.primary]); err != nil {
		return setup.Recovery{}, err
	}
	from, to := c.Members[c.primary], c.Members[c.sync]
	rec, err := c.meanwhile(ctx, c.primary, time.Now(), func() error {
		if err := c.Product.Switchover(ctx, c, from, to); err != nil {
			return fmt.Errorf("switch over from %s to %s: %w", from.PG.Name, to.PG.Name, err)
		}
		return nil
	})
	if err == nil {
		rec.How = "automatic: switchover, " + c.Members[c.primary].PG.Name + " became the primary"
	}
	return rec, notTaken(ctx, err)
}

func (c *Cluster) Endpoint() setup.Endpoint {
	e := setup.Endpoint{Driver: pgdriver.Name, Login: c.clients}
	for _, m := range c.Members {
		e.Targets = append(e.Targets, m.PG.Target())
	}
	if c.route == nil {
		return e
	}
	routed := c.route.Endpoint
	routed.Proxied, routed.Direct = true, &e
	return routed
}

func (c *Cluster) Prepare(ctx context.Context, table string) error {
	if err := c.full(ctx); err != nil {
		return err
	}
	prim := c.Members[c.primary]
	if err := prim.PG.CreateLedger(ctx, table); err != nil {
		return err
	}
	if err := c.streaming(ctx, prim); err != nil {
		return err
	}
	return c.ready(ctx, prim)
}

// ready waits until the setup would fail over: one that is struck before has been
// taken by surprise by the lab, and by nothing that happens to a cluster that runs.
func (c *Cluster) ready(ctx context.Context, prim *Member) error {
	ctx, cancel := c.Env.Within(ctx, fullDeadline)
	defer cancel()
	return setup.Until(ctx, "a standby can take over from "+prim.PG.Name, func() (bool, error) {
		err := c.rank(ctx, prim)
		if err == nil {
			err = c.Product.Ready(ctx, c.Members[c.sync])
		}
		if err != nil {
			wait.Sleep(ctx, readyAgain)
		}
		return err == nil, err
	})
}

// Survivors are read on the primary as it is now.
func (c *Cluster) Survivors(ctx context.Context, table string, sink func(setup.Scan, uint64)) error {
	i, _, err := c.find(ctx, -1)
	if err != nil {
		return err
	}
	return c.Members[i].PG.Survivors(ctx, table, sink)
}

func (c *Cluster) SurvivorsOn(ctx context.Context, h place.Host, table string, sink func(setup.Scan, uint64)) error {
	i, _, err := c.find(ctx, -1)
	if err != nil {
		return err
	}
	m := c.on(h)
	if m == nil {
		return fmt.Errorf("%s is not a host of the setup", h.Name())
	}
	return pg.SurvivorsOn(ctx, c.Members[i].PG, m.PG, table, sink)
}
