//go:build linux

package pgimport

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
)

// transfer fills an empty database from one snapshot of the source. The first copy and its
// rehearsal run the same code, and differ in the target.
type transfer struct {
	Spec
	pair        pair // neither session is in a transaction
	source      *source
	target      server
	in          localpg.Install
	dir         string // for the dump of the schema
	publication string
	sample      bool // copy a few rows of each table
	setStep     func(string)
	prepare     func(context.Context) error // copies the roles and the settings

	before  schema   // of the source
	began   bool     // to read the source
	untried []string // tables whose checks need rows that the sample lacks
}

// outcome is how the copy differs from the source.
type outcome struct {
	baseline baseline
	notes    []string
}

// readSourceSchema must precede run and the creation of its snapshot.
func (t *transfer) readSourceSchema(ctx context.Context) (err error) {
	t.before, err = readSchema(ctx, t.pair.source, t.publication)
	return err
}

// run closes snap's connection. Without one, it takes a snapshot of its own.
func (t *transfer) run(ctx context.Context, snap snapshot) (o outcome, err error) {
	t.began = true
	holder, err := t.source.connect(ctx)
	if err != nil {
		closeConn(snap.conn)
		return o, err
	}
	defer closeConn(holder)
	if t.publication != "" { // only a rehearsal gives up on a table that is locked
		_ = execAll(ctx, holder, "SET lock_timeout = 0") // the next statement reports a lost connection
	}
	name, tables, err := holdSnapshot(ctx, holder, snap)
	if err != nil {
		return o, err
	}
	t.setStep("dumping the schema")
	d := &dump{Spec: t.Spec, source: t.source, target: t.target, in: t.in, dir: t.dir, publication: t.publication, sample: t.sample}
	if err := d.write(ctx, name); err != nil {
		return o, err
	}
	after, err := readSchema(ctx, t.pair.source, t.publication)
	if err != nil {
		return o, err
	}
	if err := t.prepare(ctx); err != nil { // after the dump, which may name new roles
		return o, err
	}
	if err := d.readPlan(ctx, holder, t.pair.target); err != nil {
		return o, err
	}
	t.setStep("restoring the schema")
	if err := d.restoreTables(ctx); err != nil {
		return o, err
	}
	if _, err := syncUndumped(ctx, t.pair); err != nil {
		return o, err
	}
	t.setStep("copying the rows")
	if t.untried, err = copyRows(ctx, t.source, t.target, t.Spec, name, tables, t.sample); err != nil {
		return o, err
	}
	closeConn(holder) // the source can vacuum and alter its tables again
	if o.notes, err = t.finish(ctx, d); err != nil {
		return o, err
	}
	restored, err := readSchema(ctx, t.pair.target, t.publication)
	if err != nil {
		return o, err
	}
	o.baseline = newBaseline(t.before, after, restored)
	notes, err := rightsNotes(ctx, o.baseline, t.pair, t.publication)
	o.notes = append(o.notes, notes...)
	return o, err
}

// finish does what follows the rows. It returns notes on what differs from the source.
func (t *transfer) finish(ctx context.Context, d *dump) (notes []string, err error) {
	p := t.pair
	if !t.sample {
		if err := syncLargeObjects(ctx, p); err != nil {
			return nil, err
		}
	}
	if err := syncPublicComment(ctx, p); err != nil {
		return nil, err
	}
	if err := syncSequences(ctx, p); err != nil {
		return nil, err
	}
	t.setStep("restoring indexes and constraints")
	if err := d.restoreIndexes(ctx); err != nil {
		return nil, err
	}
	adopted, err := syncOwners(ctx, p)
	if err != nil {
		return nil, err
	}
	lost, err := syncPrivileges(ctx, p)
	if err != nil {
		return nil, err
	}
	unreadable, err := completeUserMappings(ctx, p)
	if err != nil {
		return nil, err
	}
	t.setStep("refreshing materialized views")
	// A view's query may reject a sample that lacks rows, but must be able to find its objects.
	remote, err := refreshMatviews(ctx, p, false)
	if err != nil && (!t.sample || !rejectsRows(err)) {
		return nil, err
	}
	if err := d.restoreEventTriggers(ctx); err != nil {
		return nil, err
	}
	var r Report
	if !t.sample {
		changed, err := changedMatviews(ctx, p)
		if err != nil {
			return nil, err
		}
		r.note("These materialized views get another number of rows here. Either the source's are out of date, or they depend on the session that "+
			"refreshes them; then refresh them yourself after the cutover", changed)
	}
	slices.Sort(t.untried)
	r.note("The check constraints of these tables reject the rehearsal's sample, probably because they read other rows, so only the first copy tests them", t.untried)
	r.note("These objects of extensions cannot keep their owners, and belong to "+superuser+" here", adopted)
	r.note("These objects do not exist in this cluster's version, so their privileges are left out", lost)
	r.note("These materialized views read foreign tables, so they stay empty until the cutover refreshes them", remote)
	r.note("The options of these user mappings are unreadable; set them here after the first copy", unreadable)
	err = describeCopy(ctx, &r, p)
	return r.Notes, err
}

// afterFailure decides whether another attempt could succeed.
func (t *transfer) afterFailure(ctx context.Context, err error) error {
	if ctx.Err() != nil || errors.Is(err, errStore) || execAll(ctx, t.pair.source, "SELECT") != nil || execAll(ctx, t.pair.target, "SELECT") != nil {
		return err // a server went away, which does not count as a failure
	}
	now, readErr := readSchema(ctx, t.pair.source, t.publication)
	switch {
	case readErr == nil && maps.Equal(now, t.before) && isPermanent(err):
		o := t.explain(ctx, err)
		return &giveUp{o.Problem + ". Fix: " + o.Fix}
	case t.began:
		return &startOver{err.Error()}
	}
	return err // nothing was read yet, so the source is not burdened
}
