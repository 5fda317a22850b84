//go:build linux

package pgimport

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/relay"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// verification is a passed comparison. It ends with its session, so a failover voids it.
type verification struct {
	token  string
	at     time.Time
	tables int
}

const (
	verificationLifetime = 30 * time.Minute
	// snapshotTimeout bounds how long replication pauses for the source's open transactions.
	snapshotTimeout = 2 * time.Minute
	catchUpTimeout  = time.Minute
	// compareRounds allows for TRUNCATE, which makes a table look empty to an older snapshot.
	compareRounds = 3
)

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

// verify does the slow part of a cutover while the source takes writes.
func (a *attempt) verify(ctx context.Context, q Request, result *Job) error {
	s := a.session
	a.verified = verification{}
	pairs, closeAll, err := a.cutover.openPairs(ctx, q.AllowSuperusers)
	if err != nil {
		return err
	}
	defer closeAll()
	s.setStep("checking the source")
	if err := a.cutover.checkBlockers(ctx, pairs[0]); err != nil {
		return err
	}
	if rel := a.monitor.currentRelay(); rel != nil { // an offline import compares its tables after writes stop
		if result.Tables, err = verifyStreamed(ctx, s, pairs, rel); err != nil {
			return err
		}
		if _, err := syncRest(ctx, s, pairs, "ahead of the cutover"); err != nil {
			return err
		}
	}
	a.verified = verification{q.Token, time.Now(), result.Tables}
	return nil
}

// checkBlockers gives monitoring tools that connect as a superuser a moment to leave.
func (sw *switcher) checkBlockers(ctx context.Context, p pair) error {
	return wait.Retry(ctx, time.Second, 300*time.Millisecond, func() error {
		blockers, err := sw.findBlockers(ctx, p)
		if err == nil && len(blockers) > 0 {
			err = refuse("%s", strings.Join(blockers, "; "))
		}
		return err
	})
}

// catchUp waits until the target has every transaction that the source has committed so far.
func catchUp(ctx context.Context, source *pgx.Conn, rel *relay.Relay) error {
	// The commit flushes earlier asynchronous commits, and gives an idle source something to send.
	lsn, err := queryLSN(ctx, source, "pg_logical_emit_message(true, 'holdfast', ''::text)")
	if err != nil {
		return err
	}
	return rel.Await(ctx, lsn)
}

// within refuses if work does not finish in time.
func within(ctx context.Context, limit time.Duration, what string, work func(context.Context) error) error {
	limited, cancel := context.WithTimeoutCause(ctx, limit, errTimeLimit)
	defer cancel()
	err := work(limited)
	if err != nil && timedOut(limited) {
		return refuse("%s took longer than %s: see `holdfast import status`", what, limit)
	}
	return err
}

var errTimeLimit = errors.New("the time limit has passed")

// timedOut reports whether the limit came before any other end of ctx. It closes the connection
// that the work was using, which can end the whole session a moment later.
func timedOut(limited context.Context) bool { return errors.Is(context.Cause(limited), errTimeLimit) }

func verifyStreamed(ctx context.Context, s *session, pairs []pair, rel *relay.Relay) (int, error) {
	s.setStep("waiting for replication")
	if e, ok := errors.AsType[*applyError](rel.Status().Failure); ok {
		return 0, refuse("replication has stopped: %s", e.text)
	}
	if err := within(ctx, catchUpTimeout, "catching up", func(ctx context.Context) error { return catchUp(ctx, pairs[0].source, rel) }); err != nil {
		return 0, err
	}
	tables, _, err := splitTables(ctx, pairs[0], s.store.state().name())
	if err != nil {
		return 0, err
	}
	suspects := tables
	for round := 0; round < compareRounds && len(suspects) > 0; round++ {
		s.setStep(fmt.Sprintf("comparing %d tables", len(suspects)))
		if suspects, err = compareAtOneLSN(ctx, s, pairs, rel, suspects); err != nil {
			return 0, err
		}
	}
	names := tableNames(suspects)
	slices.Sort(names)
	if !slices.Equal(names, s.store.state().Mismatch) {
		err = s.store.update(ctx, func(st *state) { st.Mismatch = names })
	}
	if len(names) > 0 {
		err = mismatch(names)
	}
	return len(tables), err
}

// compareAtOneLSN returns the tables that differ between two snapshots of the same transactions.
func compareAtOneLSN(ctx context.Context, s *session, pairs []pair, rel *relay.Relay, tables []table) (differing []table, err error) {
	var holder pair // keeps the snapshots alive
	defer func() { holder.close() }()
	if holder.source, err = s.source.connect(ctx); err != nil {
		return nil, err
	}
	if holder.target, err = s.host.connect(ctx, s.store.state().Database, nil); err != nil {
		return nil, err
	}
	var sourceSnapshot, targetSnapshot string
	if err := within(ctx, snapshotTimeout, "waiting for the source's open transactions", func(ctx context.Context) (err error) {
		sourceSnapshot, targetSnapshot, err = alignSnapshots(ctx, s, holder, rel)
		return err
	}); err != nil {
		return nil, err
	}
	var mu sync.Mutex
	err = eachTable(ctx, pairs, tables, func(ctx context.Context, p pair, t table) error {
		if err := useSnapshot(ctx, p.source, sourceSnapshot); err != nil {
			return err
		}
		if err := useSnapshot(ctx, p.target, targetSnapshot); err != nil {
			return err
		}
		want, got, err := checksums(ctx, t, p)
		if want != got {
			mu.Lock()
			differing = append(differing, t)
			mu.Unlock()
		}
		if err != nil {
			return err
		}
		err = execAll(ctx, p.source, "ROLLBACK")
		return errors.Join(err, execAll(ctx, p.target, "ROLLBACK")) // releases the table
	})
	return differing, err
}

const beginSnapshotSQL = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY"

func useSnapshot(ctx context.Context, c *pgx.Conn, name string) error {
	return execAll(ctx, c, beginSnapshotSQL+"; SET TRANSACTION SNAPSHOT "+literal(name))
}

// alignSnapshots pauses replication at the LSN of a new slot's snapshot, and takes the target's
// snapshot there. The source's writers notice nothing.
func alignSnapshots(ctx context.Context, s *session, holder pair, rel *relay.Relay) (source, target string, err error) {
	rel.Limit(0)
	defer rel.Release()
	snap, err := s.source.createSlot(ctx, ident(s.store.state().name()+"_"+newID())+" TEMPORARY")
	if err != nil {
		return "", "", err
	}
	defer closeConn(snap.conn)
	rel.Limit(snap.lsn)
	if err := useSnapshot(ctx, holder.source, snap.name); err != nil {
		return "", "", err
	}
	if source, err = value[string](ctx, holder.source, "SELECT pg_export_snapshot()"); err != nil {
		return "", "", err
	}
	if err := rel.Await(ctx, snap.lsn); err != nil {
		return "", "", err
	}
	if err := execAll(ctx, holder.target, beginSnapshotSQL); err != nil {
		return "", "", err
	}
	target, err = value[string](ctx, holder.target, "SELECT pg_export_snapshot()")
	return source, target, err
}

// syncRest copies the tables, large objects and sequences that replication leaves out. It returns
// the number of those tables.
func syncRest(ctx context.Context, s *session, pairs []pair, when string) (int, error) {
	_, tables, err := splitTables(ctx, pairs[0], s.store.state().name())
	if err != nil {
		return 0, err
	}
	s.setStep("copying other tables, large objects and sequences " + when)
	if err := eachTable(ctx, pairs, tables, func(ctx context.Context, p pair, t table) error { return syncTable(ctx, t, p) }); err != nil {
		return 0, err
	}
	if err := syncLargeObjects(ctx, pairs[0]); err != nil {
		return 0, err
	}
	return len(tables), syncSequences(ctx, pairs[0])
}
