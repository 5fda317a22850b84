// Package cutover closes the source and opens the target. Switch.stopWrites lists what happens in between.
package cutover

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/compare"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/copyrows"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/copyschema"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/follow"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/catalog"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/relay"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/session"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
)

// commitTimeout bounds the wait for the standbys when the target opens.
const commitTimeout = 30 * time.Second

// Switch carries out the cutovers of one session.
type Switch struct {
	*session.Session
	preparer *copyschema.Preparer
}

// NewSwitch needs the session's preparer, which must not run while the target opens.
func NewSwitch(s *session.Session, pr *copyschema.Preparer) *Switch {
	return &Switch{Session: s, preparer: pr}
}

// Result is the outcome of a switch. Only Reopened is set after an error.
type Result struct {
	Reopened bool    // the switch failed, and has reopened the source
	Tables   int     // compared while writes were stopped
	GapMS    float64 // from closing the source to opening the target
}

// Run closes the source and opens the target. After an error the source is open, or the
// phase is still cutover, so that the next session decides from the stored state.
// rel is nil for an offline import. timeout limits the time without writes.
func (sw *Switch) Run(ctx context.Context, rel *relay.Relay, timeout time.Duration, allowSuperusers, acceptLoss []string) (result Result, _ error) {
	pairs, closeAll, err := sw.OpenPairs(ctx, allowSuperusers)
	if err != nil {
		return result, err
	}
	defer closeAll()
	control, err := sw.Source.Connect(ctx) // reserved for closing and reopening
	if err != nil {
		return result, err
	}
	defer pgsql.Close(control)
	if err := sw.CheckOmissions(ctx, pairs[0], acceptLoss); err != nil {
		return result, err
	}
	f, err := sw.rehearse(ctx, rel, pairs, timeout)
	if err != nil {
		return result, err
	}
	sw.SetStep("recording the cutover")
	if err := session.Within(ctx, timeout, "a commit in this cluster", func(ctx context.Context) error {
		return sw.Store.Update(ctx, func(st *state.State) { st.Phase, st.Fence = state.PhaseCutover, &f })
	}); err != nil {
		return result, err
	}

	began := time.Now()
	final, err := sw.stopWrites(ctx, rel, control, pairs, f, timeout)
	if err != nil {
		sw.SetStep("reopening the source")
		reopenErr := alterSource(ctx, control, f.ReopenStatements(sw.Source.Database()))
		result.Reopened = reopenErr == nil
		return result, err
	}
	// From here on the target may be open, so only a later session may reopen the source.
	sw.SetStep("opening the target")
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), commitTimeout)
	defer cancel()
	err = sw.preparer.Exclude(func() error {
		return sw.Store.Update(ctx, func(st *state.State) { st.MarkOpen(final.cronJobs.Active, final.cronJobs.Idle) }, final.statements...)
	})
	if err != nil {
		return result, err
	}
	result.Tables, result.GapMS = final.tables, float64(time.Since(began).Microseconds())/1000
	sw.Log.Info("import cutover done", "database", sw.Store.State().Database, "gap_ms", result.GapMS)
	// Old minor versions admit no new session to the closed database. The cleanup repeats or reports a failure.
	if st := sw.Store.State(); !st.Offline && alterSource(ctx, control, []string{follow.DropPublicationSQL(st.Name())}) == nil {
		_ = sw.Store.Update(ctx, func(st *state.State) { st.Unpublished = true })
	}
	return result, nil
}

// rehearse runs the steps that will follow the last write. That finds their errors in time, warms
// the sessions' caches and leaves little to copy.
func (sw *Switch) rehearse(ctx context.Context, rel *relay.Relay, pairs []connect.Pair, timeout time.Duration) (f state.Fence, err error) {
	p, st := pairs[0], sw.Store.State()
	sw.SetStep("rehearsing the cutover")
	if f, err = readFence(ctx, p.Source); err != nil {
		return f, err
	}
	if err := sw.CheckBlockers(ctx, p); err != nil {
		return f, err
	}
	statements, err := copyschema.OpenStatements(ctx, p, st.Database, f)
	if err != nil {
		return f, err
	}
	if err := pgsql.Exec(ctx, p.Target, slices.Concat([]string{"BEGIN"}, statements, []string{"ROLLBACK"})...); err != nil {
		return f, fmt.Errorf("copy the database's owner and privileges: %w", err)
	}
	if _, err := copyschema.SyncOwners(ctx, p); err != nil {
		return f, err
	}
	if _, err := copyschema.SyncPrivileges(ctx, p); err != nil {
		return f, err
	}
	if err := copyschema.RecheckUndumped(ctx, p); err != nil {
		return f, err
	}
	if rel == nil {
		return f, nil
	}
	catchUp := func(ctx context.Context) error { return follow.CatchUp(ctx, p.Source, rel) }
	if err := session.Within(ctx, follow.CatchUpTimeout, "catching up", catchUp); err != nil {
		return f, err
	}
	sw.SetStep("refreshing materialized views")
	if _, err := copyrows.RefreshMatviews(ctx, p, true); err != nil {
		return f, err
	}
	began := time.Now()
	if _, err := copyrows.SyncUnreplicated(ctx, sw.Session, pairs, "as a rehearsal"); err != nil {
		return f, err
	}
	if took := time.Since(began); took > timeout {
		return f, report.Refuse("writes would stop for about %s, which is more than --timeout %s", took.Round(time.Millisecond), timeout)
	}
	return f, session.Within(ctx, timeout, "catching up", catchUp)
}

// finalState is what remains to be done once the target equals the closed source.
type finalState struct {
	statements []string // open the target
	cronJobs   cronJobs
	tables     int // compared while writes were stopped
}

// stopWrites brings the target to the source's final state.
func (sw *Switch) stopWrites(ctx context.Context, rel *relay.Relay, control *pgx.Conn, pairs []connect.Pair,
	f state.Fence, timeout time.Duration) (final finalState, err error) {
	limited, cancel := context.WithTimeoutCause(ctx, timeout, session.ErrTimeLimit)
	defer cancel()
	p, st := pairs[0], sw.Store.State()
	noWriters := func(ctx context.Context) error {
		if err := drain(ctx, p.Source); err != nil {
			return err
		}
		writers, err := findWriters(ctx, p.Source)
		if len(writers) > 0 {
			return report.Refuse("%s", strings.Join(writers, "; "))
		}
		return err
	}
	steps := []struct {
		name string
		skip bool
		run  func(context.Context) error
	}{
		{"closing the source", false, func(ctx context.Context) error {
			return alterSource(ctx, control, closeStatements(sw.Source.Database(), st.ClosedLimit))
		}},
		{"ending the source's sessions", false, noWriters},
		{"waiting for the last write", rel == nil, func(ctx context.Context) error { return follow.CatchUp(ctx, p.Source, rel) }},
		{"comparing the schemas", false, func(ctx context.Context) error {
			differences, err := compare.Schemas(ctx, p, st)
			if len(differences) > 0 {
				return report.Refuse("%s", compare.SchemaBlocker(differences))
			}
			return err
		}},
		{"copying the roles and trying their logins", false, func(ctx context.Context) error { return sw.proveLogins(ctx, p) }},
		{"copying what is not replicated", false, func(ctx context.Context) (err error) {
			if _, err := copyschema.SyncPrivileges(ctx, p); err != nil { // the comparison of the schemas leaves these out
				return err
			}
			final.tables, err = copyrows.SyncUnreplicated(ctx, sw.Session, pairs, "for the last time")
			return err
		}},
		{"refreshing materialized views", rel != nil, func(ctx context.Context) error {
			_, err := copyrows.RefreshMatviews(ctx, p, true)
			return err
		}},
		{"confirming that both sides are still ready", false, func(ctx context.Context) (err error) {
			if final.statements, err = copyschema.OpenStatements(ctx, p, st.Database, f); err != nil {
				return err
			}
			if final.cronJobs, err = readCronJobs(ctx, p.Source); err != nil {
				return err
			}
			if err := confirmClosed(ctx, p.Source, st.ClosedLimit); err != nil {
				return err
			}
			return sw.Store.Claim(ctx)
		}},
	}
	for _, step := range steps {
		if step.skip {
			continue
		}
		sw.SetStep(step.name)
		if err := cmp.Or(step.run(limited), limited.Err()); err != nil && session.TimedOut(limited) {
			return final, report.Refuse("the cutover did not finish within %s, while %s", timeout, step.name)
		} else if err != nil {
			return final, err
		}
	}
	return final, nil
}

// confirmClosed fails if someone has reopened the source or has entered it as a superuser.
func confirmClosed(ctx context.Context, source *pgx.Conn, limit int) error {
	now, err := readFence(ctx, source)
	if err != nil {
		return err
	}
	writers, err := findWriters(ctx, source)
	if now.ConnectionLimit != limit {
		writers = append(writers, "the source was reopened during the cutover")
	}
	if len(writers) > 0 {
		return report.Refuse("%s", strings.Join(writers, "; "))
	}
	return err
}

// OpenPairs opens one pair for each job. The first overlooks the sessions of allowSuperusers when it looks for blockers.
func (sw *Switch) OpenPairs(ctx context.Context, allowSuperusers []string) ([]connect.Pair, func(), error) {
	st := sw.Store.State()
	pairs, closeAll, err := connect.OpenPairs(ctx, sw.Source, sw.Member.Server(), st.Database, st.Jobs)
	if err == nil {
		if err = pgsql.Exec(ctx, pairs[0].Source, pgsql.SetListSQL(allowedSetting, allowSuperusers)); err != nil {
			closeAll()
		}
	}
	return pairs, closeAll, err
}

// cronJobs are the jobs of the source's database.
type cronJobs struct{ Active, Idle []int64 }

func readCronJobs(ctx context.Context, source *pgx.Conn) (cronJobs, error) {
	installed, err := pgsql.Value[bool](ctx, source,
		"SELECT EXISTS (SELECT FROM pg_extension e WHERE extname = 'pg_cron' AND NOT "+catalog.ExcludedExtensionSQL+")")
	if err != nil || !installed {
		return cronJobs{}, err
	}
	return pgsql.Record[cronJobs](ctx, source, `SELECT array_agg(jobid) FILTER (WHERE active) AS active, array_agg(jobid) FILTER (WHERE NOT active) AS idle
		FROM cron.job WHERE database = current_database()`)
}

func readFence(ctx context.Context, source *pgx.Conn) (state.Fence, error) {
	return pgsql.Record[state.Fence](ctx, source,
		`SELECT datconnlimit AS connection_limit, (SELECT split_part(s, '=', 2) FROM pg_db_role_setting, unnest(setconfig) s
		WHERE setdatabase = d.oid AND setrole = 0 AND s LIKE 'default\_transaction\_read\_only=%') AS read_only `+
			`FROM pg_database d WHERE datname = current_database()`)
}

// closeStatements lock out everyone but superusers. For those, the default stops accidental writes.
// A limit of 1 does the same while the import's own sessions last.
func closeStatements(database string, limit int) []string {
	return state.Fence{ConnectionLimit: limit, ReadOnly: "on"}.ReopenStatements(database)
}

// alterTimeout bounds closing and reopening the source.
const alterTimeout = 10 * time.Second

// alterSource runs statements in one transaction, even if ctx has ended: cancelling them would
// cost the connection that can reopen the source.
func alterSource(ctx context.Context, control *pgx.Conn, statements []string) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), alterTimeout)
	defer cancel()
	return pgsql.Exec(ctx, control, strings.Join(statements, "; "))
}

// loginsSQL finds backends that are logging in. They hold this lock from before they check the
// connection limit until they appear in pg_stat_activity.
const loginsSQL = `SELECT virtualtransaction FROM pg_locks WHERE locktype = 'object' AND classid = 'pg_database'::regclass AND mode = 'RowExclusiveLock'
	AND objid = (SELECT oid FROM pg_database WHERE datname = current_database())`

// drain ends the clients of a closed database, and waits until they and the superusers that may write are gone.
func drain(ctx context.Context, source *pgx.Conn) error {
	logins, err := pgsql.Column[string](ctx, source, loginsSQL)
	for err == nil {
		if len(logins) > 0 { // later ones see the limit
			if logins, err = pgsql.Column[string](ctx, source, loginsSQL+" AND virtualtransaction = ANY ($1::text[])", logins); err != nil {
				break
			}
		}
		var clients []bool
		clients, err = pgsql.Column[bool](ctx, source,
			"SELECT CASE WHEN rolsuper THEN false ELSE pg_terminate_backend(pid) END FROM "+otherClientsSQL+" AND NOT "+harmlessSQL)
		if drained := len(clients) == 0 && len(logins) == 0; err == nil && drained {
			return nil
		}
		time.Sleep(2 * time.Millisecond)
	}
	return fmt.Errorf("end the source's sessions: %w", err)
}

// ReopenSource restores the settings that a cutover has stored, if any.
func ReopenSource(ctx context.Context, s *session.Session) error {
	st := s.Store.State()
	if st.Fence == nil {
		return nil
	}
	s.SetStep("reopening the source")
	c, err := s.Source.ConnectPastFence(ctx)
	if err != nil {
		return fmt.Errorf("the source may still be closed: %w", err)
	}
	defer pgsql.Close(c)
	if err := follow.EndOwnSessions(ctx, c, st.Name()); err != nil {
		return err
	}
	return alterSource(ctx, c, st.Fence.ReopenStatements(s.Source.Database()))
}

// Undo reopens the source and resumes replication, after a cutover that did not open the target.
func Undo(ctx context.Context, s *session.Session) error {
	if err := ReopenSource(ctx, s); err != nil {
		return err
	}
	return s.Store.Update(ctx, func(st *state.State) { st.Phase, st.Fence = st.WaitingPhase(), nil })
}
