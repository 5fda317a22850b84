//go:build linux

package pgimport

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/relay"
)

// commitTimeout bounds the wait for the standbys when the target opens.
const commitTimeout = 30 * time.Second

// switcher carries out the cutovers of one session.
type switcher struct {
	*session
	preparer *preparer
}

// newSwitcher needs the session's preparer, which must not run while the target opens.
func newSwitcher(s *session, pr *preparer) *switcher { return &switcher{session: s, preparer: pr} }

// switchResult is the outcome of a switch. Only reopened is set after an error.
type switchResult struct {
	reopened bool    // the switch failed, and has reopened the source
	tables   int     // compared while writes were stopped
	gapMS    float64 // from closing the source to opening the target
}

// run closes the source and opens the target. After an error the source is open, or the
// phase is still cutover, so that the next session decides from the stored state.
// rel is nil for an offline import. timeout limits the time without writes.
func (sw *switcher) run(ctx context.Context, rel *relay.Relay, timeout time.Duration, allowSuperusers []string) (result switchResult, _ error) {
	pairs, closeAll, err := sw.openPairs(ctx, allowSuperusers)
	if err != nil {
		return result, err
	}
	defer closeAll()
	control, err := sw.source.connect(ctx) // reserved for closing and reopening
	if err != nil {
		return result, err
	}
	defer closeConn(control)
	f, err := sw.rehearse(ctx, rel, pairs, timeout)
	if err != nil {
		return result, err
	}
	sw.setStep("recording the cutover")
	if err := within(ctx, timeout, "a commit in this cluster", func(ctx context.Context) error {
		return sw.store.update(ctx, func(st *state) { st.Phase, st.Fence = PhaseCutover, &f })
	}); err != nil {
		return result, err
	}

	began := time.Now()
	final, err := sw.stopWrites(ctx, rel, control, pairs, f, timeout)
	if err != nil {
		sw.setStep("reopening the source")
		reopenErr := alterSource(ctx, control, f.reopenStatements(sw.source.database()))
		result.reopened = reopenErr == nil
		return result, err
	}
	// From here on the target may be open, so only a later session may reopen the source.
	sw.setStep("opening the target")
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), commitTimeout)
	defer cancel()
	err = sw.preparer.exclude(func() error {
		return sw.store.update(ctx, func(st *state) { st.open(final.cronJobs.Active, final.cronJobs.Idle) }, final.statements...)
	})
	if err != nil {
		return result, err
	}
	result.tables, result.gapMS = final.tables, float64(time.Since(began).Microseconds())/1000
	sw.log.Info("import cutover done", "database", sw.store.state().Database, "gap_ms", result.gapMS)
	// Old minor versions admit no new session to the closed database. The cleanup repeats or reports a failure.
	if st := sw.store.state(); !st.Offline && alterSource(ctx, control, []string{dropPublicationSQL(st.name())}) == nil {
		_ = sw.store.update(ctx, func(st *state) { st.Unpublished = true })
	}
	return result, nil
}

// rehearse runs the steps that will follow the last write. That finds their errors in time, warms
// the sessions' caches and leaves little to copy.
func (sw *switcher) rehearse(ctx context.Context, rel *relay.Relay, pairs []pair, timeout time.Duration) (f fence, err error) {
	p, st := pairs[0], sw.store.state()
	sw.setStep("rehearsing the cutover")
	if f, err = readFence(ctx, p.source); err != nil {
		return f, err
	}
	if err := sw.checkBlockers(ctx, p); err != nil {
		return f, err
	}
	statements, err := openStatements(ctx, p, st.Database, f)
	if err != nil {
		return f, err
	}
	if err := execAll(ctx, p.target, slices.Concat([]string{"BEGIN"}, statements, []string{"ROLLBACK"})...); err != nil {
		return f, fmt.Errorf("copy the database's owner and privileges: %w", err)
	}
	if _, err := syncOwners(ctx, p); err != nil {
		return f, err
	}
	if _, err := syncPrivileges(ctx, p); err != nil {
		return f, err
	}
	if err := recheckUndumped(ctx, p); err != nil {
		return f, err
	}
	if rel == nil {
		return f, nil
	}
	catchUp := func(ctx context.Context) error { return catchUp(ctx, p.source, rel) }
	if err := within(ctx, catchUpTimeout, "catching up", catchUp); err != nil {
		return f, err
	}
	sw.setStep("refreshing materialized views")
	if _, err := refreshMatviews(ctx, p, true); err != nil {
		return f, err
	}
	began := time.Now()
	if _, err := syncRest(ctx, sw.session, pairs, "as a rehearsal"); err != nil {
		return f, err
	}
	if took := time.Since(began); took > timeout {
		return f, refuse("writes would stop for about %s, which is more than --timeout %s", took.Round(time.Millisecond), timeout)
	}
	return f, within(ctx, timeout, "catching up", catchUp)
}

// finalState is what remains to be done once the target equals the closed source.
type finalState struct {
	statements []string // open the target
	cronJobs   cronJobs
	tables     int // compared while writes were stopped
}

// stopWrites brings the target to the source's final state.
func (sw *switcher) stopWrites(ctx context.Context, rel *relay.Relay, control *pgx.Conn, pairs []pair, f fence, timeout time.Duration) (final finalState, err error) {
	limited, cancel := context.WithTimeoutCause(ctx, timeout, errTimeLimit)
	defer cancel()
	p, st := pairs[0], sw.store.state()
	noWriters := func(ctx context.Context) error {
		if err := drain(ctx, p.source); err != nil {
			return err
		}
		writers, err := findWriters(ctx, p.source)
		if len(writers) > 0 {
			return refuse("%s", strings.Join(writers, "; "))
		}
		return err
	}
	steps := []struct {
		name string
		skip bool
		run  func(context.Context) error
	}{
		{"closing the source", false, func(ctx context.Context) error {
			return alterSource(ctx, control, closeStatements(sw.source.database(), st.ClosedLimit))
		}},
		{"ending the source's sessions", false, noWriters},
		{"waiting for the last write", rel == nil, func(ctx context.Context) error { return catchUp(ctx, p.source, rel) }},
		{"comparing the schemas", false, func(ctx context.Context) error {
			differences, err := compareSchemas(ctx, p, st)
			if len(differences) > 0 {
				return refuse("%s", schemaBlocker(differences))
			}
			return err
		}},
		{"copying the roles and trying their logins", false, func(ctx context.Context) error { return sw.proveLogins(ctx, p) }},
		{"copying what is not replicated", false, func(ctx context.Context) (err error) {
			if _, err := syncPrivileges(ctx, p); err != nil { // the comparison of the schemas leaves these out
				return err
			}
			final.tables, err = syncRest(ctx, sw.session, pairs, "for the last time")
			return err
		}},
		{"refreshing materialized views", rel != nil, func(ctx context.Context) error {
			_, err := refreshMatviews(ctx, p, true)
			return err
		}},
		{"confirming that both sides are still ready", false, func(ctx context.Context) (err error) {
			if final.statements, err = openStatements(ctx, p, st.Database, f); err != nil {
				return err
			}
			if final.cronJobs, err = readCronJobs(ctx, p.source); err != nil {
				return err
			}
			if err := confirmClosed(ctx, p.source, st.ClosedLimit); err != nil {
				return err
			}
			return sw.store.claim(ctx)
		}},
	}
	for _, step := range steps {
		if step.skip {
			continue
		}
		sw.setStep(step.name)
		if err = cmp.Or(step.run(limited), limited.Err()); err != nil && timedOut(limited) {
			return final, refuse("the cutover did not finish within %s, while %s", timeout, step.name)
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
		return refuse("%s", strings.Join(writers, "; "))
	}
	return err
}

// openPairs lets the cutover overlook the sessions of the superusers that the request allows.
func (sw *switcher) openPairs(ctx context.Context, allowSuperusers []string) ([]pair, func(), error) {
	st := sw.store.state()
	pairs, closeAll, err := openPairs(ctx, sw.source, sw.host.local(), st.Database, st.Jobs)
	if err == nil {
		if err = execAll(ctx, pairs[0].source, setListSQL(allowedSetting, allowSuperusers)); err != nil {
			closeAll()
		}
	}
	return pairs, closeAll, err
}

// cronJobs are the jobs of the source's database.
type cronJobs struct{ Active, Idle []int64 }

func readCronJobs(ctx context.Context, source *pgx.Conn) (cronJobs, error) {
	installed, err := value[bool](ctx, source, "SELECT EXISTS (SELECT FROM pg_extension e WHERE extname = 'pg_cron' AND NOT "+excludedExtensionSQL+")")
	if err != nil || !installed {
		return cronJobs{}, err
	}
	return record[cronJobs](ctx, source, `SELECT array_agg(jobid) FILTER (WHERE active) AS active, array_agg(jobid) FILTER (WHERE NOT active) AS idle
		FROM cron.job WHERE database = current_database()`)
}
