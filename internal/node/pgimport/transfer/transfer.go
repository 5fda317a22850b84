// Package transfer runs copyschema and copyrows in their order, for the first copy and for the check's rehearsal.
package transfer

import (
	"context"
	"errors"
	"maps"
	"slices"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/compare"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/copyrows"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/copyschema"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/catalog"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/connect"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
)

// Transfer fills an empty database from one snapshot of the source. The first copy and its
// rehearsal run the same code, and differ in the target.
type Transfer struct {
	state.Spec
	Pair        connect.Pair // neither session is in a transaction
	Source      *connect.Source
	Target      connect.Server
	Programs    localpg.Install
	Dir         string // for the dump of the schema
	Publication string
	Sample      bool // copy a few rows of each table
	SetStep     func(string)
	Prepare     func(context.Context) error // copies the roles and the settings

	before  catalog.Schema // of the source
	began   bool           // to read the source
	untried []string       // tables whose checks need rows that the sample lacks
}

// Outcome is how the copy differs from the source.
type Outcome struct {
	Baseline catalog.Baseline
	Notes    []string
}

// ReadSourceSchema must precede Run and the creation of its snapshot.
func (t *Transfer) ReadSourceSchema(ctx context.Context) (err error) {
	t.before, err = catalog.ReadSchema(ctx, t.Pair.Source, t.Publication)
	return err
}

// Run copies the schema and the rows as of snap, and closes snap's connection. With a zero snap, it takes a snapshot of its own.
func (t *Transfer) Run(ctx context.Context, snap connect.Snapshot) (o Outcome, err error) {
	t.began = true
	holder, err := t.Source.Connect(ctx)
	if err != nil {
		pgsql.Close(snap.Conn)
		return o, err
	}
	defer pgsql.Close(holder)
	if t.Publication != "" { // only a rehearsal gives up on a table that is locked
		_ = pgsql.Exec(ctx, holder, "SET lock_timeout = 0") // the next statement reports a lost connection
	}
	name, tables, err := copyrows.HoldSnapshot(ctx, holder, snap)
	if err != nil {
		return o, err
	}
	t.SetStep("dumping the schema")
	d := &copyschema.Dump{Spec: t.Spec, Source: t.Source, Target: t.Target, Programs: t.Programs, Dir: t.Dir, Publication: t.Publication, Sample: t.Sample}
	if err := d.Write(ctx, name); err != nil {
		return o, err
	}
	after, err := catalog.ReadSchema(ctx, t.Pair.Source, t.Publication)
	if err != nil {
		return o, err
	}
	if err := t.Prepare(ctx); err != nil { // after the dump, which may name new roles
		return o, err
	}
	if err := d.ReadPlan(ctx, holder, t.Pair.Target); err != nil {
		return o, err
	}
	t.SetStep("restoring the schema")
	if err := d.RestoreTables(ctx); err != nil {
		return o, err
	}
	if _, err := copyschema.SyncUndumped(ctx, t.Pair); err != nil {
		return o, err
	}
	t.SetStep("copying the rows")
	if t.untried, err = copyrows.Tables(ctx, t.Source, t.Target, t.Spec, name, tables, t.Sample); err != nil {
		return o, err
	}
	pgsql.Close(holder) // the source can vacuum and alter its tables again
	if o.Notes, err = t.finish(ctx, d); err != nil {
		return o, err
	}
	restored, err := catalog.ReadSchema(ctx, t.Pair.Target, t.Publication)
	if err != nil {
		return o, err
	}
	o.Baseline = catalog.NewBaseline(t.before, after, restored)
	notes, err := compare.RightsNotes(ctx, o.Baseline, t.Pair, t.Publication)
	o.Notes = append(o.Notes, notes...)
	return o, err
}

// finish does what follows the rows. It returns notes on what differs from the source.
func (t *Transfer) finish(ctx context.Context, d *copyschema.Dump) (notes []string, err error) {
	p := t.Pair
	if !t.Sample {
		if err := copyrows.SyncLargeObjects(ctx, p); err != nil {
			return nil, err
		}
	}
	if err := copyschema.SyncPublicComment(ctx, p); err != nil {
		return nil, err
	}
	if err := copyrows.SyncSequences(ctx, p); err != nil {
		return nil, err
	}
	t.SetStep("restoring indexes and constraints")
	if err := d.RestoreIndexes(ctx); err != nil {
		return nil, err
	}
	adopted, err := copyschema.SyncOwners(ctx, p)
	if err != nil {
		return nil, err
	}
	lost, err := copyschema.SyncPrivileges(ctx, p)
	if err != nil {
		return nil, err
	}
	unreadable, err := copyschema.CompleteUserMappings(ctx, p)
	if err != nil {
		return nil, err
	}
	t.SetStep("refreshing materialized views")
	// A view's query may reject a sample that lacks rows, but must be able to find its objects.
	remote, err := copyrows.RefreshMatviews(ctx, p, false)
	if sampleLacksRows := t.Sample && copyrows.RejectsRows(err); err != nil && !sampleLacksRows {
		return nil, err
	}
	if err := d.RestoreEventTriggers(ctx); err != nil {
		return nil, err
	}
	var r report.Report
	if !t.Sample {
		changed, err := compare.Matviews(ctx, p)
		if err != nil {
			return nil, err
		}
		r.AddNote("These materialized views get another number of rows here. Either the source's are out of date, or they depend on the session that "+
			"refreshes them; then refresh them yourself after the cutover", changed)
	}
	slices.Sort(t.untried)
	r.AddNote("The check constraints of these tables reject the rehearsal's sample, "+
		"probably because they read other rows, so only the first copy tests them", t.untried)
	r.AddNote("These objects of extensions cannot keep their owners, and belong to "+connect.Superuser+" here", adopted)
	r.AddNote("These objects do not exist in this cluster's version, so their privileges are left out", lost)
	r.AddNote("These materialized views read foreign tables, so they stay empty until the cutover refreshes them", remote)
	r.AddNote("The options of these user mappings are unreadable; set them here after the first copy", unreadable)
	err = compare.DescribeCopy(ctx, &r, p)
	return r.Notes, err
}

// AfterFailure decides whether another attempt could succeed.
func (t *Transfer) AfterFailure(ctx context.Context, err error) error {
	interrupted := ctx.Err() != nil || errors.Is(err, state.ErrStore)
	if interrupted || !t.Pair.Alive(ctx) {
		return err // a server went away, which does not count as a failure
	}
	now, readErr := catalog.ReadSchema(ctx, t.Pair.Source, t.Publication)
	switch sameSchema := readErr == nil && maps.Equal(now, t.before); {
	case sameSchema && report.IsPermanent(err):
		o := t.Explain(ctx, err)
		return &state.PermanentError{Reason: o.Problem + ". Fix: " + o.Fix}
	case t.began:
		return &state.RestartError{Reason: err.Error()}
	}
	return err // nothing was read yet, so the source is not burdened
}
