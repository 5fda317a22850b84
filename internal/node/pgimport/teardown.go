//go:build linux

package pgimport

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"
)

// leaveSource removes the import's objects from the source. It returns the statements that it could
// not run, if it may give up.
func leaveSource(ctx context.Context, s *session, reopen bool) (leftovers []string, err error) {
	st := s.store.state()
	if reopen && st.Fence != nil {
		leftovers = st.Fence.reopenStatements(s.source.database())
	}
	if !st.Offline {
		leftovers = append(leftovers, dropSlotSQL(st.name()), dropPublicationSQL(st.name()))
	}
	if len(leftovers) == 0 || st.Cluster != s.host.Cluster {
		return leftovers, nil
	}
	if reopen {
		err = reopenSource(ctx, s)
	}
	var c *pgx.Conn
	if err == nil {
		s.setStep("dropping the slot and the publication")
		c, err = s.source.connectPastFence(ctx)
	}
	if err == nil {
		defer closeConn(c)
		err = releaseSource(ctx, c, st)
	}
	switch {
	case err != nil && st.Forced && ctx.Err() == nil:
		return leftovers, nil
	case err != nil:
		return nil, err
	case !st.Offline && !st.Unpublished && c.Config().Database != s.source.database():
		return []string{dropPublicationSQL(st.name())}, nil
	}
	return nil, nil
}

// cleanUp follows a cutover. The source stays closed.
func cleanUp(ctx context.Context, s *session) error {
	s.setStep("dropping the subscription")
	if err := unsubscribe(ctx, s); err != nil {
		return err
	}
	if err := resumeCronJobs(ctx, s); err != nil {
		return err
	}
	leftovers, err := leaveSource(ctx, s, false)
	if err != nil {
		return err
	}
	admin, err := s.host.connect(ctx, "postgres", nil)
	if err != nil {
		return err
	}
	defer closeConn(admin)
	replaced := s.store.state().replacedName()
	old, err := findOccupant(ctx, s.host, admin, replaced)
	if err == nil && old.Empty {
		err = execAll(ctx, admin, "DROP DATABASE "+ident(replaced)+" WITH (FORCE)")
	}
	if err != nil {
		return err
	}
	return s.store.update(ctx, func(st *state) {
		if st.Leftovers = leftovers; old.OID != 0 && !old.Empty {
			st.Notes = append(slices.Clone(st.Notes), "The replaced database is no longer empty, and is kept as "+replaced+".")
		}
		st.finish(PhaseDone)
	})
}

// tearDown aborts. It cleans the source before the target, because the source is in use.
func tearDown(ctx context.Context, s *session) error {
	s.setStep("dropping the subscription")
	if err := unsubscribe(ctx, s); err != nil {
		return err
	}
	leftovers, err := leaveSource(ctx, s, true)
	if err != nil {
		return err
	}
	s.setStep("dropping the copy")
	if err := dropCopy(ctx, s); err != nil {
		return err
	}
	admin, err := s.host.connect(ctx, "postgres", nil)
	if err != nil {
		return err
	}
	defer closeConn(admin)
	kept, err := dropRoles(ctx, admin, s.store.state().Roles)
	if err != nil {
		return err
	}
	return s.store.update(ctx, func(st *state) {
		st.Leftovers, st.Fence, st.Roles, st.KeptRoles = leftovers, nil, nil, kept
		if st.finish(PhaseAborted); st.Failure != "" {
			st.Phase = PhaseFailed
		}
	})
}

// resumeCronJobs points the jobs at the open target.
func resumeCronJobs(ctx context.Context, s *session) error {
	st := s.store.state()
	jobs := slices.Concat(st.CronJobs, st.IdleCronJobs)
	if len(jobs) == 0 {
		return nil
	}
	c, err := s.host.connect(ctx, st.Database, nil)
	if err != nil {
		return err
	}
	defer closeConn(c)
	// The extension's own trigger tells its scheduler.
	if err := execAll(ctx, c, "SET session_replication_role = origin"); err != nil {
		return err
	}
	if _, err := c.Exec(ctx, `UPDATE cron.job SET active = active OR coalesce(jobid = ANY ($2::int8[]), false), database = current_database(), nodeport = current_setting('port')::int,
		nodename = coalesce(current_setting('cron.host', true), nodename) WHERE jobid = ANY ($1::int8[])`, jobs, st.CronJobs); err != nil && sqlState(err) != undefinedTable {
		return err
	}
	return s.store.update(ctx, func(st *state) { st.CronJobs, st.IdleCronJobs = nil, nil })
}
