//go:build linux

package pgimport

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// endOwnSessions ends what earlier attempts left running, so that none of their statements comes late.
func endOwnSessions(ctx context.Context, c *pgx.Conn, name string) error {
	return wait.Retry(ctx, 30*time.Second, 20*time.Millisecond, func() error {
		left, err := column[bool](ctx, c, `SELECT pg_terminate_backend(pid) FROM pg_stat_activity
			WHERE usename = session_user AND application_name = $1 AND pid <> pg_backend_pid()`, name)
		if c.IsClosed() {
			return nil // the caller's next statement fails
		}
		if err == nil && len(left) > 0 {
			err = errors.New("earlier sessions of the import on the source do not end")
		}
		return err
	})
}

func dropSlotSQL(name string) string {
	return "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = " + literal(name)
}

func dropPublicationSQL(name string) string { return "DROP PUBLICATION IF EXISTS " + ident(name) }

// releaseSource drops the slot, and the publication if c is in its database.
func releaseSource(ctx context.Context, c *pgx.Conn, st state) error {
	if err := endOwnSessions(ctx, c, st.name()); err != nil || st.Offline {
		return err
	}
	if err := execAll(ctx, c, dropSlotSQL(st.name()), dropPublicationSQL(st.name())); err != nil {
		return fmt.Errorf("drop the slot and the publication: %w", err)
	}
	return nil
}

func reopenSource(ctx context.Context, s *session) error {
	st := s.store.state()
	if st.Fence == nil {
		return nil
	}
	s.setStep("reopening the source")
	c, err := s.source.connectPastFence(ctx)
	if err != nil {
		return fmt.Errorf("the source may still be closed: %w", err)
	}
	defer closeConn(c)
	if err := endOwnSessions(ctx, c, st.name()); err != nil {
		return err
	}
	return alterSource(ctx, c, st.Fence.reopenStatements(s.source.database()))
}

// undoCutover follows every cutover that did not open the target.
func undoCutover(ctx context.Context, s *session) error {
	if err := reopenSource(ctx, s); err != nil {
		return err
	}
	return s.store.update(ctx, func(st *state) { st.Phase, st.Fence = st.waitingPhase(), nil })
}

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
