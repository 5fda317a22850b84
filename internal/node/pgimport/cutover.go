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
)

// Default limits for the time without writes.
const (
	DefaultTimeout        = 10 * time.Second
	DefaultOfflineTimeout = time.Hour
)

// commitTimeout bounds the wait for the standbys when the target opens.
const commitTimeout = 30 * time.Second

// switchOver closes the source and opens the target. After an error the source is open, or the
// phase is still cutover, so that the next session decides from the stored state.
func (s *session) switchOver(ctx context.Context, q Request, result *Job) error {
	verified := s.verified
	if s.verified = (verification{}); verified.token != q.Token || time.Since(verified.at) > verificationLifetime {
		return refuse("the comparison is out of date: run `holdfast import cutover` again")
	}
	timeout := cmp.Or(q.Timeout, DefaultTimeout)
	if s.store.state().Offline {
		timeout = cmp.Or(q.Timeout, DefaultOfflineTimeout)
	}
	pairs, closeAll, err := s.openPairs(ctx, q)
	if err != nil {
		return err
	}
	defer closeAll()
	control, err := s.source.connect(ctx) // reserved for closing and reopening
	if err != nil {
		return err
	}
	defer closeConn(control)
	f, err := s.rehearse(ctx, pairs, timeout)
	if err != nil {
		return err
	}
	s.setStep("recording the cutover")
	if err := within(ctx, timeout, "a commit in this cluster", func(ctx context.Context) error {
		return s.store.update(ctx, func(st *state) { st.Phase, st.Fence = PhaseCutover, &f })
	}); err != nil {
		return err
	}

	began := time.Now()
	final, err := s.stopWrites(ctx, control, pairs, f, timeout)
	if err != nil {
		s.setStep("reopening the source")
		reopenErr := alterSource(ctx, control, f.reopenStatements(s.source.database()))
		result.Reopened = reopenErr == nil
		return err
	}
	// From here on the target may be open, so only a later session may reopen the source.
	s.setStep("opening the target")
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), commitTimeout)
	defer cancel()
	s.preparing.Lock()
	err = s.store.update(ctx, func(st *state) { st.open(final.cronJobs) }, final.statements...)
	s.preparing.Unlock()
	if err != nil {
		return err
	}
	result.Tables, result.GapMS = verified.tables+final.tables, float64(time.Since(began).Microseconds())/1000
	s.host.Log.Info("import cutover done", "database", s.store.state().Database, "gap_ms", result.GapMS)
	// Old minor versions admit no new session to the closed database. The cleanup repeats or reports a failure.
	if st := s.store.state(); !st.Offline && alterSource(ctx, control, []string{dropPublicationSQL(st.name())}) == nil {
		_ = s.store.update(ctx, func(st *state) { st.Unpublished = true })
	}
	return nil
}

func (s *state) open(jobs cronJobs) {
	s.Phase, s.CronJobs, s.IdleCronJobs, s.Opened = PhaseCleanup, jobs.Active, jobs.Idle, time.Now().UTC().Truncate(time.Second)
	if missing := s.Baseline.missing(); len(missing) > 0 {
		s.Notes = union(s.Notes, []string{missingNote(missing)})
	}
	s.Baseline = nil
}

// rehearse runs the steps that will follow the last write. That finds their errors in time, warms
// the sessions' caches and leaves little to copy.
func (s *session) rehearse(ctx context.Context, pairs []pair, timeout time.Duration) (f fence, err error) {
	p, st, rel := pairs[0], s.store.state(), s.monitor.relay.Load()
	s.setStep("rehearsing the cutover")
	if f, err = readFence(ctx, p.source); err != nil {
		return f, err
	}
	if err := s.checkBlockers(ctx, p); err != nil {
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
	s.setStep("refreshing materialized views")
	if _, err := refreshMatviews(ctx, p, true); err != nil {
		return f, err
	}
	began := time.Now()
	if _, err := syncRest(ctx, s, pairs, "as a rehearsal"); err != nil {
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
func (s *session) stopWrites(ctx context.Context, control *pgx.Conn, pairs []pair, f fence, timeout time.Duration) (final finalState, err error) {
	limited, cancel := context.WithTimeoutCause(ctx, timeout, errTimeLimit)
	defer cancel()
	p, st, rel := pairs[0], s.store.state(), s.monitor.relay.Load()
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
			return alterSource(ctx, control, closeStatements(s.source.database(), st.ClosedLimit))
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
		{"copying the roles and trying their logins", false, func(ctx context.Context) error { return s.proveLogins(ctx, p) }},
		{"copying what is not replicated", false, func(ctx context.Context) (err error) {
			if _, err := syncPrivileges(ctx, p); err != nil { // the comparison of the schemas leaves these out
				return err
			}
			final.tables, err = syncRest(ctx, s, pairs, "for the last time")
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
			return s.store.claim(ctx)
		}},
	}
	for _, step := range steps {
		if step.skip {
			continue
		}
		s.setStep(step.name)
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
