package undo

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres/dumptoc"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/postgres/unprivileged"
)

// A step is a part of the undo's transaction, other than a merge.
type step struct {
	sql string
	// privileged statements need a superuser, and evaluate no code of other roles.
	privileged bool
	// target, a table with its columns, gets the result of sql on the copy before.
	target string
	// review is a query for statements that a reader gets in place of sql.
	review string
}

// step runs a statement with the rights of r's owner.
func (r relation) step(sql string) step { return step{sql: sql, privileged: r.OfSuperuser} }

// planSteps puts the schema's repair in the order of pg_restore: definitions, rows, and then constraints and privileges.
func (u *Undo) planSteps(ctx context.Context, d *schemaDiff) error {
	var definitions, constraints, last []dumptoc.Entry
	var owners []string
	isRestored := map[int]bool{}
	for _, e := range d.restored {
		isRestored[e.ID] = true
	}
	for _, e := range d.restored {
		joinsPresent := slices.ContainsFunc(e.Needs, func(id int) bool { return d.entries[id].Catalog == pgClass && !isRestored[id] })
		switch {
		case e.Is("INDEX ATTACH") && joinsPresent: // the table's attachment does that
		case e.Is("TABLE ATTACH") && joinsPresent, e.Is("ACL") && !e.Is("ACL - SCHEMA"):
			last = append(last, e)
		case e.AfterData:
			constraints = append(constraints, e)
		default:
			definitions = append(definitions, e)
		}
		u.noteRestored(d, e)
		owners = append(owners, e.Owner)
		for _, id := range e.Needs {
			owners = append(owners, d.entries[id].Owner)
		}
	}
	if err := u.admitOwners(ctx, d, owners); err != nil {
		return err
	}
	if err := u.planDefinitions(ctx, d, definitions); err != nil {
		return err
	}
	if err := u.planRows(ctx, d); err != nil {
		return err
	}
	if err := u.planEntries(ctx, d, slices.Concat(constraints, last)); err != nil {
		return err
	}
	u.steps = append(u.steps, d.attachments...)
	for _, e := range d.restored {
		if r := u.relationOf(e); r.Kind == "m" && r.Populated {
			u.steps = append(u.steps, r.step("REFRESH MATERIALIZED VIEW "+r.Name))
		}
	}
	return nil
}

// noteRestored names an entry in the plan, unless it is a part of a table that comes back.
func (u *Undo) noteRestored(d *schemaDiff, e dumptoc.Entry) {
	u.parts = append(u.parts, e.Key())
	blocked := u.blockedBy(d, e)
	u.blocks = append(u.blocks, blocked...)
	isPart := slices.ContainsFunc(e.Needs, func(id int) bool { return d.dropped[id] && !d.entries[id].Is("SCHEMA") })
	isOwnObject := e.Is("VIEW", "MATERIALIZED VIEW", "FUNCTION", "PROCEDURE") || len(blocked) > 0
	if !u.relationOf(e).isTable() && (!isPart || isOwnObject) {
		u.plan.Objects = append(u.plan.Objects, describeEntry(e))
	}
}

// admitOwners gives the session the rights with which those owners made the objects.
func (u *Undo) admitOwners(ctx context.Context, d *schemaDiff, owners []string) error {
	var missing []string
	err := u.live.admin.QueryRow(ctx, "SELECT ARRAY(SELECT DISTINCT o FROM unnest($1::text[]) o WHERE o <> '' AND NOT EXISTS (SELECT FROM pg_roles WHERE rolname::text = o))", owners).Scan(&missing)
	if err != nil {
		return fmt.Errorf("look up the owners: %w", err)
	}
	if len(missing) > 0 {
		return refuse("the role %s owned what was dropped, and no longer exists: create it, and run the command again", strings.Join(missing, ", "))
	}
	if err := unprivileged.ActFor(ctx, u.live.admin, owners); err != nil {
		return err
	}
	var needed []uint32
	for _, e := range d.restored {
		for _, id := range e.Needs {
			if r := u.live.catalog[u.relationOf(d.entries[id]).OID]; r.isTable() {
				needed = append(needed, r.OID)
			}
		}
	}
	return unprivileged.Admit(ctx, u.live.admin, needed)
}

// planDefinitions adds a dropped column where its table stands in the dump: after its type, and before the views on it.
func (u *Undo) planDefinitions(ctx context.Context, d *schemaDiff, entries []dumptoc.Entry) error {
	if err := u.planPublicSchema(ctx); err != nil {
		return err
	}
	var pending []dumptoc.Entry
	for _, e := range d.dumps[before].Entries {
		if len(entries) > 0 && entries[0].ID == e.ID {
			pending, entries = append(pending, e), entries[1:]
		}
		r := d.repairs[e.ID]
		if r == nil {
			continue
		}
		if err := u.planEntries(ctx, d, pending); err != nil {
			return err
		}
		pending, u.steps = nil, append(u.steps, r.addSteps()...)
		u.parts, u.blocks = append(u.parts, columnsPart(r.table.OID)), append(u.blocks, r.table.Name)
		for _, c := range r.checks {
			u.plan.Objects = append(u.plan.Objects, "check "+c.Name+" of "+r.table.Name)
		}
	}
	return u.planEntries(ctx, d, pending)
}

// planPublicSchema brings back the one schema that pg_dump takes for granted.
func (u *Undo) planPublicSchema(ctx context.Context) error {
	var exists [3]bool
	for i, c := range []*pgx.Conn{u.copies[before].admin, u.copies[after].admin, u.live.admin} {
		if err := c.QueryRow(ctx, "SELECT to_regnamespace('public') IS NOT NULL").Scan(&exists[i]); err != nil {
			return fmt.Errorf("look for the schema public: %w", err)
		}
	}
	if exists != [3]bool{true, false, false} {
		return nil
	}
	sql := "CREATE SCHEMA public AUTHORIZATION pg_database_owner; GRANT USAGE ON SCHEMA public TO PUBLIC"
	if pgsession.Major(u.live.admin) < 15 {
		sql = "CREATE SCHEMA public; GRANT ALL ON SCHEMA public TO PUBLIC"
	}
	u.steps, u.plan.Objects = append(u.steps, step{sql: sql, privileged: true}), appendNew(u.plan.Objects, "schema public")
	return unprivileged.ActFor(ctx, u.live.admin, []string{"pg_database_owner"})
}

func (u *Undo) planEntries(ctx context.Context, d *schemaDiff, entries []dumptoc.Entry) error {
	for _, run := range dumptoc.Runs(entries) {
		sql, err := d.dumps[before].SQL(ctx, run)
		if err != nil {
			return fmt.Errorf("read the definitions from the dump: %w", err)
		}
		for _, e := range run {
			sql = u.postponeAttachment(d, u.relationOf(e), sql)
		}
		u.steps = append(u.steps, step{sql: sql, privileged: run[0].Privileged})
	}
	return nil
}

// postponeAttachment cuts the attachment to a present table out of a partition's definition, where
// PostgreSQL 13 has it. It must follow the rows and indexes, so that it checks the one and adopts the other.
func (u *Undo) postponeAttachment(d *schemaDiff, r relation, sql string) string {
	if _, isPresent := u.live.catalog[r.Root]; !isPresent || !r.isTable() || pgsession.Major(u.live.admin) > 13 {
		return sql
	}
	attachment := regexp.MustCompile(`(?m)^ALTER TABLE ONLY .* ATTACH PARTITION ` + regexp.QuoteMeta(r.Name) + ` .*;$`).FindString(sql)
	d.attachments = append(d.attachments, r.step(attachment))
	return strings.Replace(sql, attachment, "", 1)
}

// planRows fills the tables and columns that come back, and sets the sequences.
func (u *Undo) planRows(ctx context.Context, d *schemaDiff) error {
	for _, e := range d.restored {
		var err error
		switch r := u.relationOf(e); {
		case r.isTable():
			err = u.planLoad(ctx, r)
		case r.Kind == "S":
			err = u.planSequence(ctx, r, r)
		}
		if err != nil {
			return fmt.Errorf("read the dropped %s: %w", describeEntry(e), err)
		}
	}
	for _, r := range u.copies[before].catalog.sorted(func(r relation) bool { return r.Kind == "S" && u.isReplaced(r.OID) }) {
		if live, exists := u.live.catalog[r.OID]; exists {
			if err := u.planSequence(ctx, r, live); err != nil {
				return fmt.Errorf("read the sequence %s: %w", r.Name, err)
			}
		}
	}
	for _, r := range u.repairs {
		u.steps = append(u.steps, r.fillSteps()...)
	}
	for _, r := range u.repairs {
		u.steps = append(u.steps, r.constraintSteps()...)
	}
	return nil
}

func (u *Undo) planLoad(ctx context.Context, r relation) error {
	c, change := u.copies[before], TableChange{Table: r.Name, Recreate: true}
	if r.Unlogged {
		u.notUndone("the rows of the unlogged table %s, which no backup holds", r.Name)
	}
	if r.Kind == "p" {
		u.recreated = append(u.recreated, change)
		return nil
	}
	d, err := readDetails(ctx, c.admin, r.OID)
	if err != nil {
		return err
	}
	if err := c.admit(ctx, r); err != nil {
		return err
	}
	if err := c.reader.QueryRow(ctx, "SELECT count(*) FROM ONLY "+r.Name).Scan(&change.PutBack); err != nil {
		return err
	}
	u.recreated = append(u.recreated, change)
	columns, target := names(slices.DeleteFunc(d.Columns, func(c column) bool { return c.Generated != "" })), r.Name
	if columns != "" {
		target += " (" + columns + ")"
	}
	if r.OfSuperuser {
		u.steps = append(u.steps, r.step(fmt.Sprintf("GRANT INSERT ON %s TO %s; GRANT USAGE ON SCHEMA %s TO %[2]s", r.Name, unprivileged.Role, r.Schema)))
	}
	u.steps = append(u.steps, step{sql: "SELECT " + columns + " FROM ONLY " + r.Name, target: target})
	return nil
}

// planSequence moves a sequence to where it was, unless it is past that. target is the sequence on the primary.
func (u *Undo) planSequence(ctx context.Context, r, target relation) error {
	var last int64
	var isCalled, descends bool
	err := u.copies[before].admin.QueryRow(ctx, "SELECT last_value, is_called, seqincrement < 0 FROM "+r.Name+", pg_sequence WHERE seqrelid = $1", r.OID).Scan(&last, &isCalled, &descends)
	behind := "<="
	if descends {
		behind = ">="
	}
	u.steps = append(u.steps, target.step(fmt.Sprintf("SELECT pg_catalog.setval(%s, %d, is_called OR %t) FROM %s WHERE last_value %s %[2]d",
		literal(target.Name), last, isCalled, target.Name, behind)))
	return err
}

// helperSQL creates a function of the superuser's session that only runs one fixed text.
const helperSQL = `CREATE FUNCTION pg_temp.%[1]s() RETURNS void LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS %[2]s;
	REVOKE ALL ON FUNCTION pg_temp.%[1]s() FROM PUBLIC; GRANT EXECUTE ON FUNCTION pg_temp.%[1]s() TO ` + unprivileged.Role

// run takes a step. A privileged one must be part of the same transaction, so it goes through a helper function.
func (u *Undo) run(ctx context.Context, tx pgx.Tx, s step) error {
	if s.target != "" {
		return u.copies[before].send(ctx, s.sql, tx.Conn(), s.target)
	}
	if s.privileged {
		u.helpers++
		name := fmt.Sprint("holdfast_step_", u.helpers)
		if _, err := u.live.admin.Exec(ctx, fmt.Sprintf(helperSQL, name, literal("BEGIN EXECUTE "+literal(s.sql)+"; END"))); err != nil {
			return fmt.Errorf("create a helper function: %w", err)
		}
		var schema string
		if err := u.live.admin.QueryRow(ctx, "SELECT pg_my_temp_schema()::regnamespace::text").Scan(&schema); err != nil {
			return fmt.Errorf("find the helper function: %w", err)
		}
		if _, err := u.live.admin.Exec(ctx, "GRANT USAGE ON SCHEMA "+schema+" TO "+unprivileged.Role); err != nil {
			return fmt.Errorf("share the helper function: %w", err)
		}
		s.sql = "SELECT " + schema + "." + name + "()"
	}
	_, err := tx.Exec(ctx, s.sql+";\nRESET search_path")
	return err
}
