// Package cleanup removes an import's objects from both servers, after a cutover or an abort.
package cleanup

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/copyschema"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/cutover"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/follow"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/roles"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/session"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
	"github.com/holdfast-db/holdfast/internal/postgres/apps"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

// leaveSource removes the import's objects from the source. It returns the statements that it could
// not run, if it may give up.
func leaveSource(ctx context.Context, s *session.Session, reopen bool) (leftovers []string, err error) {
	st := s.Store.State()
	if reopen && st.Fence != nil {
		leftovers = st.Fence.ReopenStatements(s.Source.Database())
	}
	if !st.Offline {
		leftovers = append(leftovers, follow.DropSlotSQL(st.Name()), follow.DropPublicationSQL(st.Name()))
	}
	if len(leftovers) == 0 || st.Cluster != s.Member.Cluster {
		return leftovers, nil
	}
	if reopen {
		err = cutover.ReopenSource(ctx, s)
	}
	var c *pgx.Conn
	if err == nil {
		s.SetStep("dropping the slot and the publication")
		c, err = s.Source.ConnectPastFence(ctx)
	}
	if err == nil {
		defer pgsql.Close(c)
		err = follow.DropSlotAndPublication(ctx, c, st)
	}
	mayGiveUp := st.Forced && ctx.Err() == nil
	published := !st.Offline && !st.Unpublished
	switch {
	case err != nil && mayGiveUp:
		return leftovers, nil
	case err != nil:
		return nil, err
	case published && c.Config().Database != s.Source.Database():
		return []string{follow.DropPublicationSQL(st.Name())}, nil
	}
	return nil, nil
}

// AfterCutover drops the subscription, the slot and the replaced database, and ends the import. The source stays closed.
func AfterCutover(ctx context.Context, s *session.Session) error {
	s.SetStep("dropping the subscription")
	if err := follow.Unsubscribe(ctx, s); err != nil {
		return err
	}
	if err := resumeCronJobs(ctx, s); err != nil {
		return err
	}
	notes, err := adoptDatabase(ctx, s)
	if err != nil {
		return err
	}
	leftovers, err := leaveSource(ctx, s, false)
	if err != nil {
		return err
	}
	admin, err := s.Member.Connect(ctx, "postgres", nil)
	if err != nil {
		return err
	}
	defer pgsql.Close(admin)
	replaced := s.Store.State().ReplacedName()
	old, err := copyschema.FindExisting(ctx, s.Member, admin, replaced)
	if err == nil && old.Empty {
		err = pgsql.Exec(ctx, admin, "DROP DATABASE "+pgsql.Ident(replaced)+" WITH (FORCE)")
	}
	if err != nil {
		return err
	}
	return s.Store.Update(ctx, func(st *state.State) {
		st.Leftovers, st.Notes = leftovers, pgsql.Union(st.Notes, notes)
		if old.OID != 0 && !old.Empty {
			st.Notes = append(slices.Clone(st.Notes), "The replaced database is no longer empty, and is kept as "+replaced+".")
		}
		st.Finish(state.PhaseDone)
	})
}

// adoptDatabase makes the open copy an application's database. Before the cutover, its new extensions would be differences from the source.
func adoptDatabase(ctx context.Context, s *session.Session) (notes []string, err error) {
	target := s.Member.Server()
	server := apps.Server{SQL: func(ctx context.Context, database, statements string) (string, error) {
		config, err := target.Config(database)
		if err != nil {
			return "", err
		}
		c, err := pgsession.Open(ctx, apps.SessionSettings(target.Major).For(config))
		if err != nil {
			return "", err
		}
		defer pgsql.Close(c)
		return apps.Run(ctx, c, statements)
	}}
	st := s.Store.State()
	warnings, err := server.AdoptDatabase(ctx, st.Database, st.Roles)
	for _, text := range warnings {
		notes = append(notes, "The import "+text+".")
	}
	return notes, err
}

// Abort reopens the source, drops the copy and ends the import. It cleans the source first, because the source is in use.
func Abort(ctx context.Context, s *session.Session) error {
	s.SetStep("dropping the subscription")
	if err := follow.Unsubscribe(ctx, s); err != nil {
		return err
	}
	leftovers, err := leaveSource(ctx, s, true)
	if err != nil {
		return err
	}
	s.SetStep("dropping the copy")
	if err := copyschema.DropCopy(ctx, s); err != nil {
		return err
	}
	admin, err := s.Member.Connect(ctx, "postgres", nil)
	if err != nil {
		return err
	}
	defer pgsql.Close(admin)
	kept, err := roles.Drop(ctx, admin, s.Store.State().Roles)
	if err != nil {
		return err
	}
	return s.Store.Update(ctx, func(st *state.State) {
		st.Leftovers, st.Fence, st.Roles, st.KeptRoles = leftovers, nil, nil, kept
		st.Finish(state.PhaseAborted)
		if st.Failure != "" {
			st.Phase = state.PhaseFailed
		}
	})
}

// resumeCronJobs points the jobs at the open target.
func resumeCronJobs(ctx context.Context, s *session.Session) error {
	st := s.Store.State()
	jobs := slices.Concat(st.CronJobs, st.IdleCronJobs)
	if len(jobs) == 0 {
		return nil
	}
	c, err := s.Member.Connect(ctx, st.Database, nil)
	if err != nil {
		return err
	}
	defer pgsql.Close(c)
	// The extension's own trigger tells its scheduler.
	if err := pgsql.Exec(ctx, c, "SET session_replication_role = origin"); err != nil {
		return err
	}
	_, err = c.Exec(ctx, `UPDATE cron.job SET active = active OR coalesce(jobid = ANY ($2::int8[]), false), `+
		`database = current_database(), nodeport = current_setting('port')::int,
		nodename = coalesce(current_setting('cron.host', true), nodename) WHERE jobid = ANY ($1::int8[])`, jobs, st.CronJobs)
	if err != nil && pgsession.SQLState(err) != pgsql.UndefinedTable {
		return err
	}
	return s.Store.Update(ctx, func(st *state.State) { st.CronJobs, st.IdleCronJobs = nil, nil })
}
