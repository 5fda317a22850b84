// Package dbrestore takes one database back to an earlier state, and leaves the others alone. It loads
// a dump of a restored copy under another name, and then swaps the names.
package dbrestore

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres/apps"
	"github.com/holdfast-db/holdfast/internal/postgres/dumptoc"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/postgres/undo"
	"github.com/holdfast-db/holdfast/internal/postgres/unprivileged"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// Request names the database as it was called at the target.
type Request struct {
	Name string
	As   string // restore beside it, under this name
}

// Plan says what a restore would do, or has done.
type Plan struct {
	Database   string    `json:"database"`
	Into       string    `json:"into"`
	KeptAs     string    `json:"kept_as,omitempty"` // the new name of the present state, if it is replaced
	LastCommit time.Time `json:"last_commit,omitzero"`
	Bytes      int64     `json:"bytes"`

	// Slots and Subscriptions stay with the present state.
	Slots          []string `json:"slots,omitempty"`
	Subscriptions  []string `json:"subscriptions,omitempty"`
	UnloggedTables []string `json:"unlogged_tables,omitempty"`
	Warnings       []string `json:"warnings,omitempty"`
}

// Sources is what a restore needs of the archive and the cluster.
type Sources struct {
	// Restore makes a copy at the target. It may leave out the files that omit chooses.
	Restore func(ctx context.Context, omit func(database, file uint32) bool) (undo.Copy, error)
	// SequenceLogs reads the WAL after the target.
	SequenceLogs func(context.Context) (xlog.SequenceLogs, error)
	// Primary is how PostgreSQL's programs reach the primary.
	Primary dumptoc.Server
	// OnStandbys calls f with a superuser's session on each other member, and returns the failures.
	OnStandbys func(ctx context.Context, f func(*pgx.Conn) error) []string
	// Dir is private, and PostgreSQL's programs can write to it.
	Dir      string
	Progress func(phase string)
}

// Restore is one restore. The caller runs one at a time in a cluster, and no undo beside it.
type Restore struct {
	request Request
	sources Sources
	cluster *pgx.Conn // a superuser's session on the primary

	plan    Plan
	present database // the zero value if there is none of that name
	then    database
	copy    undo.Copy
	source  *pgx.Conn // in the copy's database
	resume  []string  // restarts the present database's subscriptions
	logs    xlog.SequenceLogs
}

// New begins a restore. The caller must call Close.
func New(q Request, cluster *pgx.Conn, sources Sources) *Restore {
	return &Restore{request: q, cluster: cluster, sources: sources}
}

func refuse(format string, args ...any) error { return undo.Refusal(fmt.Sprintf(format, args...)) }

func ident(name string) string   { return pgx.Identifier{name}.Sanitize() }
func literal(text string) string { return "'" + strings.ReplaceAll(text, "'", "''") + "'" }

func column(ctx context.Context, c *pgx.Conn, sql string, args ...any) ([]string, error) {
	rows, _ := c.Query(ctx, sql, args...) // CollectRows returns the error
	return pgx.CollectRows(rows, pgx.RowTo[string])
}

// keptName fits into the 63 bytes of a name.
func keptName(name string, now time.Time) string {
	suffix := now.UTC().Format("_before_20060102_150405")
	return strings.ToValidUTF8(name[:min(len(name), 63-len(suffix))], "") + suffix
}

// Prepare restores the copy. It changes nothing on the primary.
func (r *Restore) Prepare(ctx context.Context) (plan Plan, err error) {
	r.plan = Plan{Database: r.request.Name, Into: cmp.Or(r.request.As, r.request.Name)}
	if err := (apps.NewDatabase{Name: r.plan.Into}).Check(); err != nil {
		return plan, refuse("%v: to restore it under another name, add --as NAME", err)
	}
	if err := r.inspectPresent(ctx); err != nil {
		return plan, err
	}
	var others []uint32
	if err := r.cluster.QueryRow(ctx, "SELECT ARRAY(SELECT oid FROM pg_database WHERE datname::text <> $1 AND NOT starts_with(datname::text, $2))",
		r.request.Name, r.request.Name+"_before_").Scan(&others); err != nil {
		return plan, fmt.Errorf("list the databases: %w", err)
	}
	if err := r.openCopy(ctx, others); err != nil {
		return plan, err
	}
	if slices.Contains(others, r.then.OID) { // it was renamed since, so the copy lacks its tables
		r.Close(ctx)
		if err := r.openCopy(ctx, slices.DeleteFunc(others, func(oid uint32) bool { return oid == r.then.OID })); err != nil {
			return plan, err
		}
	}
	err = r.inspectCopy(ctx)
	return r.plan, err
}

func (r *Restore) replaces() bool { return r.request.As == "" && r.present.OID != 0 }

func (r *Restore) inspectPresent(ctx context.Context) (err error) {
	if r.present, err = readDatabase(ctx, r.cluster, r.request.Name); err != nil {
		return err
	}
	taken, err := readDatabase(ctx, r.cluster, r.request.As)
	if err != nil {
		return err
	}
	if taken.OID != 0 {
		return refuse("the database %s exists: choose another name with --as", r.request.As)
	}
	if !r.replaces() {
		return nil
	}
	r.plan.KeptAs = keptName(r.request.Name, time.Now())
	var prepared []string
	err = r.cluster.QueryRow(ctx, `SELECT ARRAY(SELECT slot_name::text FROM pg_replication_slots WHERE datoid = $1 ORDER BY 1),
		ARRAY(SELECT subname::text FROM pg_subscription WHERE subdbid = $1 ORDER BY 1), ARRAY(SELECT gid FROM pg_prepared_xacts WHERE database::text = $2 ORDER BY 1)`,
		r.present.OID, r.request.Name).Scan(&r.plan.Slots, &r.plan.Subscriptions, &prepared)
	if err != nil {
		return fmt.Errorf("list the slots and subscriptions: %w", err)
	}
	if len(prepared) > 0 {
		return refuse("the database has prepared transactions (%s), which keep it from being renamed: commit them or roll them back, or add --as NAME", strings.Join(prepared, ", "))
	}
	return nil
}

func (r *Restore) openCopy(ctx context.Context, omitted []uint32) (err error) {
	if r.copy, err = r.sources.Restore(ctx, func(database, _ uint32) bool { return slices.Contains(omitted, database) }); err != nil {
		return err
	}
	c, err := r.copy.Connect(ctx, 0)
	if err != nil {
		return fmt.Errorf("connect to the copy: %w", err)
	}
	defer c.Close(ctx) //nolint:errcheck // it has only read
	if r.then, err = readDatabase(ctx, c, r.request.Name); err != nil || r.then.OID != 0 {
		return err
	}
	names, err := column(ctx, c, "SELECT datname::text FROM pg_database WHERE NOT datistemplate AND datconnlimit <> -2 ORDER BY 1")
	if err != nil {
		return fmt.Errorf("list the copy's databases: %w", err)
	}
	return refuse("there was no database %s at that point, only %s: check the name, or choose another time", r.request.Name, strings.Join(names, ", "))
}

func (r *Restore) inspectCopy(ctx context.Context) (err error) {
	if r.source, err = r.copy.Connect(ctx, r.then.OID); err != nil {
		return fmt.Errorf("connect to the copy: %w", err)
	}
	var roles, subscriptions []string
	err = r.source.QueryRow(ctx, `SELECT pg_database_size($1::oid),
		ARRAY(SELECT oid::regclass::text FROM pg_class WHERE relpersistence = 'u' AND relkind = 'r' ORDER BY 1),
		ARRAY(SELECT subname::text FROM pg_subscription WHERE subdbid = $1 ORDER BY 1),
		ARRAY(SELECT DISTINCT pg_get_userbyid(refobjid)::text FROM pg_shdepend WHERE refclassid = 'pg_authid'::regclass AND (dbid = $1 OR dbid = 0 AND objid = $1))`,
		r.then.OID).Scan(&r.plan.Bytes, &r.plan.UnloggedTables, &subscriptions, &roles)
	if err != nil {
		return fmt.Errorf("inspect the copy: %w", err)
	}
	r.plan.LastCommit = r.copy.LastCommit
	if len(subscriptions) > 0 {
		r.plan.Warnings = append(r.plan.Warnings, "the restored database will lack the subscriptions that it had: "+strings.Join(subscriptions, ", "))
	}
	if r.logs, err = r.sources.SequenceLogs(ctx); err != nil {
		r.plan.Warnings = append(r.plan.Warnings, fmt.Sprintf("a sequence that was dropped or restarted after the target will give out its IDs again, because the later WAL cannot be read (%v)", err))
	}
	newer, err := column(ctx, r.cluster, `SELECT DISTINCT rolname::text FROM pg_shdepend JOIN pg_roles r ON r.oid = refobjid
		WHERE dbid = $1 AND dbid <> 0 AND deptype = 'a' AND rolname::text <> ALL ($2) ORDER BY 1`, r.present.OID, roles)
	if err != nil {
		return fmt.Errorf("look up the grants: %w", err)
	}
	if len(newer) > 0 {
		r.plan.Warnings = append(r.plan.Warnings, "these roles got their rights on tables after the target, and need them again: "+strings.Join(newer, ", ")+
			". For a read-only role, repeat `holdfast role create`")
	}
	missing, err := column(ctx, r.cluster, "SELECT name FROM unnest($1::text[]) name WHERE NOT EXISTS (SELECT FROM pg_roles WHERE rolname::text = name) AND name <> $2 ORDER BY 1", roles, unprivileged.Role)
	if err != nil {
		return fmt.Errorf("look up the roles: %w", err)
	}
	if len(missing) > 0 {
		return refuse("the database needs roles that no longer exist (%s): create them, as with `holdfast role create`, and run the command again", strings.Join(missing, ", "))
	}
	return nil
}

// staged is the database that is being loaded. The next restore drops one that was left.
const staged = "holdfast_new_restore"

// Apply loads the database, and puts it in place. After an error, the present state is as it was.
func (r *Restore) Apply(ctx context.Context) (Plan, error) {
	r.sources.Progress("dumping the restored database")
	dump, err := dumptoc.Create(ctx, r.copy.Server, r.source, filepath.Join(r.sources.Dir, "database"), "--no-subscriptions", "--compress=1")
	if err != nil {
		return r.plan, fmt.Errorf("dump the copy: %w", err)
	}
	sequences, err := readSequences(ctx, r.source)
	if err != nil {
		return r.plan, err
	}
	r.Close(ctx)
	if err = r.load(ctx, dump); err != nil {
		err = fmt.Errorf("%w\nThe present database is unchanged, and it is safe to run the command again", err)
	} else {
		err = r.install(ctx, sequences)
	}
	if err != nil && !errors.Is(err, ErrUnknownOutcome) {
		r.cleanUp(ctx, r.cluster.Config().Database, "DROP DATABASE IF EXISTS "+staged+" WITH (FORCE)", "DROP ROLE IF EXISTS "+unprivileged.Role)
	}
	return r.plan, err
}

// cleanUp runs statements in a new session, also after ctx has ended.
func (r *Restore) cleanUp(ctx context.Context, database string, statements ...string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), 15*time.Second)
	defer cancel()
	c, err := pgsession.OpenIn(ctx, r.cluster.Config(), database)
	if err != nil {
		return
	}
	defer c.Close(ctx) //nolint:errcheck // every statement has returned
	for _, sql := range statements {
		_, _ = c.Exec(ctx, sql) // the next restore repeats it
	}
}

// load restores what ordinary roles own without a superuser's rights, because it evaluates their code.
func (r *Restore) load(ctx context.Context, dump *dumptoc.Dump) error {
	for _, sql := range []string{
		"DROP DATABASE IF EXISTS " + staged + " WITH (FORCE)",
		"CREATE DATABASE " + staged + " TEMPLATE template0 ALLOW_CONNECTIONS false " + r.then.Options,
		"REVOKE ALL ON DATABASE " + staged + " FROM PUBLIC, " + ident(r.then.Owner) + "; ALTER DATABASE " + staged + " ALLOW_CONNECTIONS true",
	} {
		if _, err := r.cluster.Exec(ctx, sql); err != nil {
			return fmt.Errorf("create the database: %w", err)
		}
	}
	admin, err := pgsession.OpenIn(ctx, r.cluster.Config(), staged)
	if err != nil {
		return fmt.Errorf("connect to the new database: %w", err)
	}
	defer admin.Close(ctx) //nolint:errcheck // every statement has returned
	defer unprivileged.Drop(ctx, admin)
	if err := unprivileged.Create(ctx, admin); err != nil {
		return err
	}
	owners := []string{r.then.Owner}
	for _, e := range dump.Entries {
		owners = append(owners, e.Owner)
	}
	slices.Sort(owners)
	if err := unprivileged.ActFor(ctx, admin, slices.Compact(owners)); err != nil {
		return err
	}
	runs, major := dumptoc.Runs(inLoadOrder(dump.Entries)), pgsession.Major(admin)
	for i, run := range runs {
		r.sources.Progress(fmt.Sprintf("loading the database, step %d of %d", i+1, len(runs)))
		role, settings := unprivileged.Role, unprivileged.Settings(major)
		if run[0].Privileged {
			role, settings = admin.Config().User, pgsession.Superuser(major).With("log_min_messages", "panic", "log_min_error_statement", "panic")
		}
		if err := dump.Restore(ctx, r.sources.Primary, role, staged, settings.With("synchronous_commit", "off"), run); err != nil {
			return fmt.Errorf("load the database: %w", err)
		}
	}
	r.sources.Progress("analyzing the database")
	// ANALYZE runs each table's code as that table's owner, and commits after each. The commit of install covers those.
	for _, sql := range []string{"SET synchronous_commit = off", "ANALYZE", "RESET synchronous_commit"} {
		if _, err := admin.Exec(ctx, sql); err != nil {
			return fmt.Errorf("analyze the database: %w", err)
		}
	}
	return nil
}

// inLoadOrder grants the rights on schemas first, which the owners of their tables need, and all others
// after the rows. A superuser's foreign key precedes the indexes that it does not need, because its
// check would evaluate their expressions.
func inLoadOrder(entries []dumptoc.Entry) []dumptoc.Entry {
	early := map[int]bool{}
	for _, e := range slices.Backward(entries) {
		early[e.ID] = early[e.ID] || e.Privileged && e.Is("FK CONSTRAINT")
		for _, id := range e.Needs {
			early[id] = early[id] || early[e.ID]
		}
	}
	rank := func(e dumptoc.Entry) int {
		switch {
		case e.Is("SCHEMA"):
			return 0
		case e.Is("ACL - SCHEMA"):
			return 1
		case e.Is("ACL", "DEFAULT ACL", "COMMENT", "EVENT TRIGGER"):
			return 4
		case e.Is("MATERIALIZED VIEW DATA"):
			return 5
		case e.AfterData && !early[e.ID]:
			return 3
		}
		return 2
	}
	return slices.SortedStableFunc(slices.Values(entries), func(a, b dumptoc.Entry) int { return cmp.Compare(rank(a), rank(b)) })
}

// Close removes the copy.
func (r *Restore) Close(ctx context.Context) {
	if r.source != nil {
		_ = r.source.Close(ctx) // it has only read
	}
	if r.copy.Remove != nil {
		r.copy.Remove()
	}
	r.source, r.copy = nil, undo.Copy{}
}
