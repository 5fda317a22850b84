package undo

import (
	"context"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/postgres/dumptoc"
)

// schemaDiff compares pg_dump's view of the two copies. What only the first has was dropped, and comes
// back with pg_dump's own statements.
type schemaDiff struct {
	dumps   [2]*dumptoc.Dump
	texts   [2]map[int]string
	entries map[int]dumptoc.Entry // of the copy before, by ID

	dropped map[int]bool
	// barred entries keep everything that depends on them from coming back.
	barred   map[int]bool
	restored []dumptoc.Entry
	repairs  map[int]*repair // by the table's entry

	attachments []step // see postponeAttachment
}

const pgClass = 1259

// relationOf returns the zero value for an entry that is no relation.
func (u *Undo) relationOf(e dumptoc.Entry) relation {
	if e.Catalog != pgClass {
		return relation{}
	}
	return u.copies[before].catalog[e.OID]
}

// describeEntry turns "INDEX public orders_pkey" into "index public orders_pkey".
func describeEntry(e dumptoc.Entry) string {
	words := strings.Fields(strings.NewReplacer("ACL ", "PRIVILEGES ON ", "FK CONSTRAINT ", "FOREIGN KEY ", "COMMENT ", "COMMENT ON ", " - ", " ").Replace(e.Title))
	for i, word := range words {
		if word == strings.ToUpper(word) && i < len(words)-1 {
			words[i] = strings.ToLower(word)
		}
	}
	return strings.Join(words, " ")
}

// compareSchemas plans what comes back, and names the other changes of the schema.
func (u *Undo) compareSchemas(ctx context.Context) error {
	if !u.changesCatalogs(u.copies[before].catalog) {
		return nil
	}
	if u.request.isSeries() {
		u.notUndone("the changes that the series made to the schema")
		return nil
	}
	u.sources.Progress("comparing the schemas")
	d := &schemaDiff{entries: map[int]dumptoc.Entry{}, dropped: map[int]bool{}, barred: map[int]bool{}, repairs: map[int]*repair{}}
	var g errgroup.Group
	for s, c := range u.copies {
		g.Go(func() (err error) {
			if d.dumps[s], err = dumptoc.Create(ctx, c.Server, c.admin, filepath.Join(u.sources.Dir, fmt.Sprint("schema-", s)), "--schema-only"); err != nil {
				return err
			}
			d.texts[s], err = d.dumps[s].Texts(ctx)
			return err
		})
	}
	if err := g.Wait(); err != nil {
		return fmt.Errorf("dump the copies' schemas: %w", err)
	}
	if err := u.classify(ctx, d); err != nil {
		return err
	}
	if err := u.chooseEntries(d); err != nil {
		return err
	}
	for _, r := range u.copies[before].catalog.sorted(func(r relation) bool { return r.Kind == "i" && u.copies[after].catalog[r.OID].OID == 0 }) {
		if !slices.Contains(slices.Collect(maps.Values(d.dropped)), true) && len(u.plan.NotUndone) == 0 && u.plan.UndoneBy == 0 { // pg_dump leaves an invalid one out
			u.notUndone("the index %s, which was invalid by then, as after DROP INDEX CONCURRENTLY", r.Name)
		}
	}
	return u.planSteps(ctx, d)
}

// classify fills d.dropped and d.repairs.
func (u *Undo) classify(ctx context.Context, d *schemaDiff) error {
	later, titles := map[string][]dumptoc.Entry{}, map[string]bool{}
	for _, e := range d.dumps[after].Entries {
		later[e.Key()], titles[e.Title] = append(later[e.Key()], e), true
	}
	var schemas []string
	if err := u.live.admin.QueryRow(ctx, "SELECT ARRAY(SELECT nspname::text FROM pg_namespace)").Scan(&schemas); err != nil {
		return fmt.Errorf("list the schemas: %w", err)
	}
	isRenamed := map[int]bool{}
	for _, e := range d.dumps[before].Entries {
		d.entries[e.ID] = e
		if len(later[e.Key()]) == 0 {
			isOfRenamed := e.Catalog == 0 && slices.ContainsFunc(e.Needs, func(id int) bool { return isRenamed[id] })
			d.dropped[e.ID] = !isOfRenamed
			if titles[e.Title] && !u.relationOf(e).isTable() {
				u.notUndone("the replacement of the %s", describeEntry(e))
				d.barred[e.ID] = !e.Is("SCHEMA")
			}
			if e.Is("SCHEMA") && slices.Contains(schemas, strings.TrimPrefix(e.Title, "SCHEMA - ")) { // its contents go into the new one
				d.dropped[e.ID] = false
			}
			continue
		}
		next := later[e.Key()][0]
		later[e.Key()], isRenamed[e.ID] = later[e.Key()][1:], next.Title != e.Title
		was, is := d.texts[before][e.ID], d.texts[after][next.ID]
		lostColumn := u.relationOf(e).DroppedColumns != u.copies[after].catalog[e.OID].DroppedColumns // a new one may look the same
		if u.relationOf(e).isTable() && (was != is || lostColumn) {
			columns, checks, err := u.planRepair(ctx, d, e)
			if err != nil {
				return fmt.Errorf("compare the columns of %s: %w", u.relationOf(e).Name, err)
			}
			was, is = withoutParts(was, columns, checks), withoutParts(is, nil, nil)
		}
		if was != is {
			u.notUndone("the change to the %s", describeEntry(e))
		}
	}
	created := map[int]bool{}
	for _, e := range d.dumps[after].Entries {
		created[e.ID] = slices.ContainsFunc(later[e.Key()], func(left dumptoc.Entry) bool { return left.ID == e.ID })
		isPart := slices.ContainsFunc(e.Needs, func(id int) bool { return created[id] })
		if created[e.ID] && !isPart && !slices.Contains(u.plan.NotUndone, "the replacement of the "+describeEntry(e)) {
			u.notUndone("the new %s", describeEntry(e))
		}
	}
	return nil
}

// planRepair returns the parts that a table has lost, whether they come back or not.
func (u *Undo) planRepair(ctx context.Context, d *schemaDiff, e dumptoc.Entry) (columns []column, checks []check, err error) {
	table := u.relationOf(e)
	then, now, err := u.describe(ctx, table.OID)
	if err != nil {
		return nil, nil, err
	}
	columns, checks = lostParts(then[before], then[after])
	isParents := table.Root != table.OID && !slices.ContainsFunc(checks, func(c check) bool { return c.Local })
	if len(columns)+len(checks) == 0 || isParents || !u.wants(table, columnsPart(table.OID)) {
		return columns, checks, nil
	}
	own := columns
	if table.Root != table.OID {
		own = nil
	}
	r, why := newRepair(u.live.catalog[table.OID], then[before], now, own, checks)
	if _, exists := u.live.catalog[table.OID]; !exists {
		why = "the table was dropped since"
	}
	if why != "" {
		u.notUndone("the dropped columns or checks of %s, because %s", table.Name, why)
		d.barred[e.ID] = true
		return columns, checks, nil
	}
	d.repairs[e.ID] = r
	u.repairs = append(u.repairs, r)
	return columns, checks, u.stageRepair(ctx, r, then[before])
}

// chooseEntries fills d.restored with the dropped entries that the request wants, and that fit the primary.
func (u *Undo) chooseEntries(d *schemaDiff) error {
	inUse := map[string]bool{}
	for _, r := range u.live.catalog {
		inUse[r.Name] = true
	}
	all := d.dumps[before].Entries
	selected, unwanted := map[int]bool{}, map[int]bool{}
	needs := func(e dumptoc.Entry, set map[int]bool) bool {
		return slices.ContainsFunc(e.Needs, func(id int) bool { return set[id] })
	}
	for _, e := range all {
		r := u.relationOf(e)
		isDone := d.dropped[e.ID] && u.noteUndone(u.request.XID, e.Key(), r.Name)
		switch {
		case isDone:
			d.dropped[e.ID] = false
		case r.isTable() && d.dropped[e.ID]:
			selected[e.ID] = u.wants(r, e.Key())
			unwanted[e.ID] = !selected[e.ID]
		case r.isTable():
			selected[e.ID] = u.request.selects(r, u.copies[before].catalog[r.Root])
		default:
			selected[e.ID] = len(u.request.Tables) == 0
		}
		switch name := u.live.catalog[r.OID].Name; {
		case r.OID == 0 || isDone || unwanted[e.ID]:
		case d.dropped[e.ID] && inUse[r.Name] && r.isTable():
			return refuse("another table has the name %s now. Add --exclude-table %[1]s, drop it, or move it away with its indexes and sequences:\n"+
				"  CREATE SCHEMA IF NOT EXISTS aside; ALTER TABLE %[1]s SET SCHEMA aside;", r.Name)
		case d.dropped[e.ID] && inUse[r.Name] && !d.barred[e.ID]:
			u.notUndone("the dropped %s, because its name is in use", describeEntry(e))
			d.barred[e.ID] = true
		case !d.dropped[e.ID] && name != r.Name:
			d.barred[e.ID] = true // pg_dump's statements would not find it
		}
	}
	for range 2 { // a sequence precedes its table
		for _, e := range all {
			unwanted[e.ID] = unwanted[e.ID] || d.dropped[e.ID] && needs(e, unwanted)
			selected[e.ID] = selected[e.ID] || d.dropped[e.ID] && needs(e, selected)
			if d.dropped[e.ID] && !d.barred[e.ID] && needs(e, d.barred) && !unwanted[e.ID] {
				u.notUndone("the dropped %s, because what it depends on has changed", describeEntry(e))
				d.barred[e.ID] = true
			}
		}
	}
	for _, e := range slices.Backward(all) {
		for _, id := range e.Needs {
			selected[id] = selected[id] || selected[e.ID] && !unwanted[e.ID] && (d.dropped[e.ID] || d.repairs[e.ID] != nil) && d.dropped[id]
		}
	}
	for _, e := range all {
		selected[e.ID] = selected[e.ID] || e.Catalog == 0 && needs(e, selected) // privileges and comments
		switch {
		case !d.dropped[e.ID] || d.barred[e.ID]:
		case selected[e.ID] && !unwanted[e.ID]:
			d.restored = append(d.restored, e)
		case !needs(e, unwanted) && !u.relationOf(e).isTable():
			u.plan.LeftOut = appendNew(u.plan.LeftOut, describeEntry(e))
		}
	}
	return nil
}

// blockedBy returns the present tables that a restored entry locks.
func (u *Undo) blockedBy(d *schemaDiff, e dumptoc.Entry) (tables []string) {
	if e.Is("VIEW", "MATERIALIZED VIEW", "ACL", "COMMENT", "FUNCTION", "PROCEDURE", "SEQUENCE", "PUBLICATION", "STATISTICS") {
		return nil
	}
	for _, id := range e.Needs {
		switch needed := d.entries[id]; {
		case d.dropped[id]:
		case u.relationOf(needed).isTable():
			tables = append(tables, u.relationOf(needed).Name)
		case needed.Is("CONSTRAINT", "INDEX"):
			tables = append(tables, u.blockedBy(d, needed)...)
		}
	}
	return tables
}
