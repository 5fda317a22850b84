package plain

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// The script that stands for the operator of a plain setup.

func (p *Cluster) Recover(ctx context.Context) (setup.Recovery, error) {
	if len(p.members) == 1 {
		return p.powerOn(ctx)
	}
	return p.promote(ctx)
}

func (p *Cluster) powerOn(ctx context.Context) (setup.Recovery, error) {
	rec := setup.Recovery{Operator: true, How: "the host was powered on again and Postgres started (crash recovery)"}
	if err := setup.PowerOn(ctx, p.env.Hosts[0]); err != nil {
		return rec, err
	}
	if err := p.mustStart(ctx, p.members[0]); err != nil {
		return rec, err
	}
	rec.Done = time.Now()
	return rec, nil
}

// mustStart starts a server without which there is nothing to be had.
func (p *Cluster) mustStart(ctx context.Context, m *pg.Instance) error {
	err := p.start(ctx, m)
	if err != nil && ctx.Err() == nil {
		return fmt.Errorf("%w: %w", setup.ErrNoStart, err)
	}
	return err
}

// TakeOver first parts the standbys from the former primary: while one still
// listens to it, what they hold may grow after it was compared, and a commit be
// confirmed that the promoted one lacks.
func (p *Cluster) TakeOver(ctx context.Context) (setup.Recovery, error) {
	if len(p.members) == 1 {
		return setup.Recovery{}, errors.New("a single server has no standby to promote")
	}
	parting, cancel := p.env.Within(ctx, promoteDeadline)
	defer cancel()
	err := setup.Each(p.standbys(), func(m *pg.Instance) error { return p.part(parting, m) })
	if err != nil {
		return setup.Recovery{Operator: true}, err
	}
	rec, err := p.promote(ctx)
	if rec.How != "" {
		rec.How = "the standbys were detached from the former primary, and " + rec.How
	}
	return rec, err
}

// partedFor is how long no walreceiver may have been seen: one can be on its way
// for some milliseconds after the settings were read again.
const partedFor = 100 * time.Millisecond

// part ends a standby's stream and lets none begin.
func (p *Cluster) part(ctx context.Context, m *pg.Instance) error {
	if err := m.Configure(ctx, p.settings(m)); err != nil { // without primary_conninfo
		return err
	}
	if err := m.Reload(); err != nil {
		return err
	}
	const q = "SELECT (current_setting('primary_conninfo') = '' AND NOT EXISTS (SELECT FROM pg_stat_activity WHERE backend_type = 'walreceiver'))::text"
	var since time.Time
	return setup.Until(ctx, m.Name+" is detached from its primary", func() (bool, error) {
		v, err := m.QueryText(ctx, q)
		switch {
		case err != nil || v != "true":
			since = time.Time{}
		case since.IsZero():
			since = time.Now()
		}
		return !since.IsZero() && time.Since(since) >= partedFor, err
	})
}

func (p *Cluster) standbys() []*pg.Instance {
	return slices.DeleteFunc(slices.Clone(p.members), func(m *pg.Instance) bool { return m == p.members[p.primary] })
}

// promote makes the standby that holds most WAL the primary. With ANY 1 of two
// standbys both must answer: a commit may be on either.
func (p *Cluster) promote(ctx context.Context) (setup.Recovery, error) {
	rec := setup.Recovery{Operator: true}
	ctx, cancel := p.env.Within(ctx, promoteDeadline)
	defer cancel()
	best, bestLSN := -1, wal.LSN(0)
	for i, m := range p.members {
		if i == p.primary {
			continue
		}
		l, err := m.ReceivedLSN(ctx)
		if err != nil {
			return rec, fmt.Errorf("read the WAL position of %s: %w", m.Name, err)
		}
		p.env.Trace("%s has WAL up to %s", m.Name, l)
		if best < 0 || l > bestLSN {
			best, bestLSN = i, l
		}
	}
	next := p.members[best]
	others := slices.DeleteFunc(p.standbys(), func(m *pg.Instance) bool { return m == next })
	p.alone = len(others) == 0
	if err := next.Configure(ctx, p.settings(next)); err != nil {
		return rec, err
	}
	if err := next.Reload(); err != nil {
		return rec, err
	}
	follow := make(chan error, 1)
	go func() {
		follow <- setup.Each(others, func(m *pg.Instance) error { return m.Follow(ctx, next, p.settings(m)) })
	}()
	err := next.Promote(ctx)
	rec.Promoted = time.Now()
	if err := errors.Join(err, <-follow); err != nil {
		return rec, fmt.Errorf("%w: %w", setup.ErrNoStart, err)
	}
	p.former, p.primary = p.primary, best
	rec.How = "the standby with the most WAL (" + next.Name + ") was promoted and the other one follows it"
	if p.alone {
		rec.How = "the standby (" + next.Name + ") was promoted and runs without replication until the other node rejoins"
	}
	rec.Done = time.Now()
	return rec, nil
}

func (p *Cluster) Rejoin(ctx context.Context) (setup.Recovery, error) {
	rec := setup.Recovery{Operator: true}
	if p.former < 0 {
		return rec, nil
	}
	old, prim := p.members[p.former], p.members[p.primary]
	how, err := p.ready(ctx, p.env.Hosts[p.former], old)
	if err != nil {
		return rec, err
	}
	rec.How = "the former primary was " + how + " and rewound (pg_rewind)"
	anew := "the former primary was " + how + " and recloned (pg_basebackup)"
	empty, err := old.Empty(ctx)
	if err != nil {
		return rec, err
	}
	if !empty {
		if err = old.Rewind(ctx, prim); err != nil {
			p.env.Trace("%v; taking a base backup instead", err)
		}
	}
	if empty || err != nil {
		rec.How = anew
		if err := p.reclone(ctx, old, prim); err != nil {
			return rec, err
		}
	}
	if err := old.Follow(ctx, prim, p.settings(old)); err != nil {
		return rec, err
	}
	if err := p.start(ctx, old); err != nil {
		p.env.Trace("%v; taking a base backup instead", err)
		rec.How = anew
		if err := p.reclone(ctx, old, prim); err != nil {
			return rec, err
		}
		if err := p.start(ctx, old); err != nil {
			return rec, err
		}
	}
	if err := p.join(ctx, old); err != nil {
		return rec, err
	}
	p.former = -1
	rec.Done = time.Now()
	return rec, nil
}

// ready leaves a former primary's host on and its server stopped; how says what
// it took.
func (p *Cluster) ready(ctx context.Context, h place.Host, old *pg.Instance) (how string, err error) {
	if !old.Running() {
		return "powered on", setup.PowerOn(ctx, h)
	}
	// It may be full of commits that wait for standbys which will not come back.
	const grace = 5 * time.Second
	return "stopped", old.Stop(ctx, grace)
}

// join waits until a member that was away streams and counts again.
func (p *Cluster) join(ctx context.Context, m *pg.Instance) error {
	ctx, cancel := p.env.Within(ctx, pg.StartDeadline)
	defer cancel()
	prim := p.members[p.primary]
	if err := prim.WaitStandbys(ctx, m.Name); err != nil {
		return err
	}
	if !p.alone {
		return nil
	}
	p.alone = false
	if err := prim.Configure(ctx, p.settings(prim)); err != nil {
		return err
	}
	if err := prim.Reload(); err != nil {
		return err
	}
	return p.waitSync(ctx)
}

func (p *Cluster) reclone(ctx context.Context, m, from *pg.Instance) error {
	if err := m.Stop(ctx, time.Second); err != nil {
		return err
	}
	if _, err := m.Host.Run(ctx, place.Cmd{Path: "/bin/rm", Args: []string{"-rf", m.DataDir}}); err != nil {
		return fmt.Errorf("empty %s: %w", m.Name, err)
	}
	return m.BaseBackup(ctx, from, p.settings(m))
}

func (p *Cluster) Return(ctx context.Context, h place.Host) (setup.Recovery, error) {
	rec := setup.Recovery{Operator: true, How: "the standby was powered on again and caught up"}
	i := slices.Index(p.env.Hosts, h)
	if i < 0 || i == p.primary {
		return rec, fmt.Errorf("%s is not a standby that can rejoin", h.Name())
	}
	m := p.members[i]
	if err := setup.PowerOn(ctx, h); err != nil {
		return rec, err
	}
	empty, err := m.Empty(ctx)
	if err != nil {
		return rec, err
	}
	if empty {
		rec.How = "the standby was powered on again and recloned (pg_basebackup)"
		if err := p.reclone(ctx, m, p.members[p.primary]); err != nil {
			return rec, err
		}
	}
	if err := p.start(ctx, m); err != nil {
		return rec, err
	}
	if err := p.join(ctx, m); err != nil {
		return rec, err
	}
	rec.Done = time.Now()
	return rec, nil
}

// RecoverAll leaves the former primary the primary, whatever comes back first.
func (p *Cluster) RecoverAll(ctx context.Context, order []place.Host) (setup.Recovery, error) {
	if len(p.members) == 1 {
		return p.powerOn(ctx)
	}
	rec := setup.Recovery{Operator: true}
	var names []string
	var started []chan error
	for _, h := range order {
		i := slices.Index(p.env.Hosts, h)
		if i < 0 {
			return rec, fmt.Errorf("%s is not a host of the setup", h.Name())
		}
		names = append(names, h.Name())
		if err := setup.PowerOn(ctx, h); err != nil {
			return rec, err
		}
		done := make(chan error, 1)
		started = append(started, done)
		up := make(chan struct{})
		go func() {
			defer close(up)
			if i == p.primary {
				done <- p.mustStart(ctx, p.members[i])
				return
			}
			done <- p.start(ctx, p.members[i])
		}()
		t := time.NewTimer(pg.PowerOnInterval)
		select {
		case <-up:
		case <-t.C:
		case <-ctx.Done():
		}
		t.Stop()
	}
	var errs []error
	for _, done := range started {
		errs = append(errs, <-done)
	}
	if err := errors.Join(errs...); err != nil {
		return rec, err
	}
	rec.How = "all hosts were powered on again (" + strings.Join(names, ", ") + ") and the former primary stayed the primary"
	rec.Done = time.Now()
	return rec, nil
}

func (p *Cluster) Restart(ctx context.Context) (stopped time.Time, rec setup.Recovery, err error) {
	rec = setup.Recovery{Operator: true, How: "the primary was restarted (fast shutdown)"}
	m := p.members[p.primary]
	if err := m.Stop(ctx, p.env.Timeout(pg.StopGrace)); err != nil {
		return stopped, rec, err
	}
	stopped = time.Now()
	if err := p.mustStart(ctx, m); err != nil {
		return stopped, rec, err
	}
	rec.Done = time.Now()
	return stopped, rec, nil
}

func (p *Cluster) SurvivorsOn(ctx context.Context, h place.Host, table string, sink func(setup.Scan, uint64)) error {
	i := slices.Index(p.env.Hosts, h)
	if i < 0 {
		return fmt.Errorf("%s is not a host of the setup", h.Name())
	}
	return pg.SurvivorsOn(ctx, p.members[p.primary], p.members[i], table, sink)
}

func (p *Cluster) Kill(ctx context.Context, h place.Host) error { return p.Postgres(h).Kill(ctx) }

func (p *Cluster) CancelWaits(ctx context.Context) (stop func() (int, error), err error) {
	return p.Instance().CancelWaits(ctx)
}

func (p *Cluster) Crashed() bool { return !p.Instance().Running() }

func (p *Cluster) Revive(ctx context.Context) (setup.Recovery, error) {
	waiting, cancel := p.env.Within(ctx, pg.StartDeadline)
	defer cancel()
	if err := p.Instance().WaitGone(waiting); err != nil {
		return setup.Recovery{}, err
	}
	_, rec, err := p.Restart(ctx)
	rec.How = "Postgres was restarted (crash recovery)"
	return rec, err
}
