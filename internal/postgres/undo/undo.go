// Package undo takes one committed transaction back, and keeps everything since. DESIGN.md has the method.
package undo

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres/diskguard"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/postgres/unprivileged"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// Sources is what an undo needs of the archive and the host.
type Sources struct {
	// Records visits the WAL from the page of start to end, until visit returns false.
	Records func(ctx context.Context, start, end xlog.LSN, visit func(xlog.Record) bool) error
	// Restore makes a copy whose WAL ends at stop. It may leave out the files that omit chooses.
	// The server ends with ctx.
	Restore func(ctx context.Context, stop xlog.LSN, omit func(database, file uint32) bool) (Copy, error)
	// Dir is private, and PostgreSQL's programs can write to it.
	Dir      string
	Progress func(phase string)
}

// Undo is one undo, from its plan to its commit. The caller runs one at a time in a cluster.
type Undo struct {
	request Request
	found   Found
	sources Sources
	cluster *pgx.Conn

	trace    *trace
	lineages []*lineage // of a series
	xids     []uint32   // the transactions to undo
	lead     uint32     // the table that defines a series
	copies   [2]*openCopy
	live     primary

	work
	helpers int // the functions that run has created
}

// primary has the sessions in the transaction's database.
type primary struct {
	admin   *pgx.Conn // a superuser's, which touches no user's rows
	writer  *pgx.Conn
	catalog catalog
}

// work is what the comparison of the copies yields.
type work struct {
	plan      Plan // without what depends on the primary's rows
	merges    []*merge
	repairs   []*repair
	steps     []step
	recreated []TableChange
	blocks    []string   // the tables that steps lock
	parts     []string   // what steps take back; see marker
	involved  []relation // the tables that a request may name
	columns   []string   // likewise, each with its table
}

// New begins an undo. cluster is a superuser's session on the primary. The caller must call Close.
func New(q Request, found Found, cluster *pgx.Conn, sources Sources) *Undo {
	return &Undo{request: q, found: found, cluster: cluster, sources: sources}
}

// Prepare restores the copies, and brings their difference into temporary tables on the primary.
func (u *Undo) Prepare(ctx context.Context) (err error) {
	if u.trace, err = newTrace(u.sources.Dir); err != nil {
		return err
	}
	read := u.traceTransaction
	if u.request.isSeries() {
		read = u.traceSeries
	}
	if err := read(ctx); err != nil {
		return err
	}
	if err := u.connect(ctx); err != nil {
		return err
	}
	err = u.compare(ctx, u.request.isSeries() && u.hasUnknownFiles())
	if errors.Is(err, errOmitted) && !u.request.isSeries() {
		u.closeCopies(ctx)
		err = u.compare(ctx, true)
	}
	return err
}

// hasUnknownFiles reports whether a changed table has been rewritten or dropped since.
func (u *Undo) hasUnknownFiles() bool {
	known := u.live.catalog.byFile()
	return slices.ContainsFunc(sortedKeys(u.trace.files[after]), func(file uint32) bool { return known[file].OID == 0 })
}

func (u *Undo) connect(ctx context.Context) (err error) {
	var name string
	var isClosed bool
	err = u.cluster.QueryRow(ctx, "SELECT datname::text, datconnlimit = 0 FROM pg_database WHERE oid = $1", u.trace.database).Scan(&name, &isClosed)
	if errors.Is(err, pgx.ErrNoRows) || isClosed {
		return refuse("the database of transaction %d was dropped, closed or restored since, and an undo cannot reach back past that. "+
			"To get the earlier rows, run `holdfast database restore NAME --before-xid %[1]d --as OTHER`", u.request.XID)
	} else if err != nil {
		return fmt.Errorf("look up the database: %w", err)
	}
	if u.live.admin, err = pgsession.OpenIn(ctx, u.cluster.Config(), name); err != nil {
		return fmt.Errorf("connect to the database %s: %w", name, err)
	}
	var isGuarded bool
	if err := u.live.admin.QueryRow(ctx, "SELECT EXISTS (SELECT FROM pg_trigger WHERE tgfoid = "+diskguard.FunctionOID+")").Scan(&isGuarded); err != nil {
		return fmt.Errorf("look at the triggers: %w", err)
	}
	if isGuarded {
		return refuse("the primary refuses writes, because its disk is nearly full: see `holdfast status`")
	}
	if u.live.catalog, err = readCatalog(ctx, u.live.admin); err != nil {
		return err
	}
	return unprivileged.Create(ctx, u.live.admin)
}

// compare fills u.work. whole restores every table of the database.
func (u *Undo) compare(ctx context.Context, whole bool) (err error) {
	u.work = work{plan: Plan{XID: u.request.XID, LastXID: u.request.LastXID, Database: u.live.admin.Config().Database, Committed: u.found.first.time}}
	if err := u.openCopies(ctx, whole); err != nil {
		return err
	}
	closeAll(ctx, u.live.writer)
	// The limit frees the locks if this host hangs.
	if u.live.writer, err = unprivileged.Open(ctx, u.live.admin, "idle_in_transaction_session_timeout", "1min", "lock_timeout", "20s"); err != nil {
		return err
	}
	if u.request.isSeries() {
		u.plan.Until = u.found.last.time
		if err := u.chooseSeries(ctx); err != nil {
			return err
		}
	}
	u.plan.Transactions = len(u.xids)
	for _, do := range []func(context.Context) error{u.loadPlaces, u.noteUntraced, u.stageTables, u.compareSchemas} {
		if err := do(ctx); err != nil {
			return err
		}
	}
	return u.checkNames()
}

// noteUntraced names what the copies cannot show.
func (u *Undo) noteUntraced(context.Context) error {
	byFile := u.copies[before].catalog.byFile()
	for file := range u.trace.shared {
		if name := byFile[file].Name; name != "pg_catalog.pg_shdepend" && name != "pg_catalog.pg_subscription" {
			u.notUndone("the changes to roles, databases or tablespaces")
		}
	}
	if unlogged := u.live.catalog.sorted(func(r relation) bool { return r.isTable() && r.Unlogged }); len(unlogged) > 0 {
		u.plan.Notes = append(u.plan.Notes, "The WAL does not show what it did to unlogged tables, such as "+unlogged[0].Name+". They stay as they are.")
	}
	return nil
}

func (u *Undo) notUndone(format string, args ...any) {
	u.plan.NotUndone = appendNew(u.plan.NotUndone, fmt.Sprintf(format, args...))
}

// noteUndone reports whether an earlier undo has taken a part back. table may be empty.
func (u *Undo) noteUndone(xid uint32, part, table string) bool {
	by := u.found.undone[undonePart{xid, part}]
	if by != 0 && table != "" {
		u.plan.AlreadyUndone = appendNew(u.plan.AlreadyUndone, table)
	}
	if by != 0 && (u.plan.UndoneBy == 0 || precedes(u.plan.UndoneBy, by)) {
		u.plan.UndoneBy = by
	}
	return by != 0
}

// Close removes the copies, and everything that the undo has put on the primary for its own use.
func (u *Undo) Close(ctx context.Context) {
	closeAll(ctx, u.live.writer)
	if u.live.admin != nil {
		unprivileged.Drop(ctx, u.live.admin)
		closeAll(ctx, u.live.admin)
	}
	u.closeCopies(ctx)
	if u.trace != nil {
		u.trace.close()
	}
}
