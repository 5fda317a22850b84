package undo

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/postgres/dumptoc"
	"github.com/holdfast-db/holdfast/internal/postgres/unprivileged"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// Copy is a promoted server on a restored copy.
type Copy struct {
	dumptoc.Server
	LastCommit time.Time
	// Connect opens a superuser's session in the database with this OID, or in any for 0.
	Connect func(ctx context.Context, database uint32) (*pgx.Conn, error)
	// IsOmitted reports whether a file was left out. Such a table reads as empty.
	IsOmitted func(database, file uint32) bool
	Remove    func()
}

// openCopy is a Copy with sessions in the transaction's database.
type openCopy struct {
	Copy
	admin, reader *pgx.Conn
	catalog       catalog
	database      uint32
}

// errOmitted means that the partial copies lack a table that turned out to be needed.
var errOmitted = errors.New("a needed table was not restored")

// openCopies restores what is needed. A transaction that only deleted rows needs no copy after it.
func (u *Undo) openCopies(ctx context.Context, whole bool) error {
	omit := u.omission(whole)
	g, restoring := errgroup.WithContext(ctx)
	open := func(s side) {
		g.Go(func() (err error) {
			u.copies[s], err = u.openCopy(ctx, restoring, [2]xlog.LSN{u.found.first.start, u.found.last.end}[s], omit)
			return err
		})
	}
	open(before)
	needsAfter := len(u.trace.files[after]) > 0 || u.request.isSeries() || u.changesCatalogs(u.live.catalog)
	if needsAfter {
		open(after)
	}
	if err := g.Wait(); err != nil || needsAfter {
		return err
	}
	if !u.changesCatalogs(u.copies[before].catalog) {
		u.copies[after] = u.copies[before] // nothing is read there
		return nil
	}
	var err error
	u.copies[after], err = u.openCopy(ctx, ctx, u.found.last.end, omit)
	return err
}

// changesCatalogs reports whether a changed file is a system catalog's. VACUUM FULL renumbers those.
func (u *Undo) changesCatalogs(c catalog) bool {
	byFile := c.byFile()
	isCatalog := func(file uint32) bool {
		r, known := byFile[file]
		return file < firstUserOID || known && r.Table < firstUserOID
	}
	return slices.ContainsFunc(slices.Concat(sortedKeys(u.trace.files[before]), sortedKeys(u.trace.files[after])), isCatalog)
}

// omission chooses the files of other databases, and those of the tables that the primary shows to be
// uninvolved. So a table that was dropped, truncated or rewritten since is always restored.
func (u *Undo) omission(whole bool) func(database, file uint32) bool {
	live, mayDropColumn := u.live.catalog, u.changesCatalogs(u.live.catalog) && !u.request.isSeries()
	needed := map[uint32]bool{}
	for _, r := range live {
		if u.trace.touches(r.File) || r.DroppedColumns > 0 && mayDropColumn {
			needed[r.Table] = true
		}
	}
	byFile := live.byFile()
	return func(database, file uint32) bool {
		r := byFile[file]
		return database != u.trace.database || !whole && r.Table >= firstUserOID && !needed[r.Table]
	}
}

// openCopy gives the server the lifetime of ctx. restoring ends only the restore.
func (u *Undo) openCopy(ctx, restoring context.Context, stop xlog.LSN, omit func(database, file uint32) bool) (*openCopy, error) {
	life, kill := context.WithCancel(ctx)
	keep := context.AfterFunc(restoring, kill)
	restored, err := u.sources.Restore(life, stop, omit)
	keep()
	if err != nil {
		kill()
		return nil, err
	}
	remove := restored.Remove
	restored.Remove = func() {
		kill()
		remove()
	}
	c := &openCopy{Copy: restored, database: u.trace.database}
	if err := c.connect(ctx); err != nil {
		c.close(ctx)
		return nil, fmt.Errorf("open the restored copy: %w", err)
	}
	return c, nil
}

func (c *openCopy) connect(ctx context.Context) (err error) {
	if c.admin, err = c.Connect(ctx, c.database); err != nil {
		return err
	}
	if c.catalog, err = readCatalog(ctx, c.admin); err != nil {
		return err
	}
	if err := unprivileged.Create(ctx, c.admin); err != nil {
		return err
	}
	c.reader, err = unprivileged.Open(ctx, c.admin, "synchronous_commit", "off")
	return err
}

func (c *openCopy) close(ctx context.Context) {
	closeAll(ctx, c.admin, c.reader)
	c.Remove()
}

func (u *Undo) closeCopies(ctx context.Context) {
	for _, c := range slices.Compact(u.copies[:]) {
		if c != nil {
			c.close(ctx)
		}
	}
	u.copies = [2]*openCopy{}
}

func closeAll(ctx context.Context, sessions ...*pgx.Conn) {
	for _, c := range sessions {
		if c != nil {
			_ = c.Close(ctx) // the server rolls back what is open
		}
	}
}

// admit must precede each read of a table. It fails unless all of the table's files were restored.
func (c *openCopy) admit(ctx context.Context, table relation) error {
	for _, r := range c.catalog {
		if r.Table == table.OID && c.IsOmitted(c.database, r.File) {
			return fmt.Errorf("%w: %s", errOmitted, table.Name)
		}
	}
	return unprivileged.Admit(ctx, c.admin, []uint32{table.OID})
}

// loadPlaces makes the trace a table in the copies.
func (u *Undo) loadPlaces(ctx context.Context) error {
	for s, c := range u.copies {
		if len(u.trace.files[s]) == 0 {
			continue
		}
		places, err := u.trace.places(side(s))
		if err != nil {
			return err
		}
		if _, err := c.reader.Exec(ctx, "CREATE TEMPORARY TABLE "+placesTable); err != nil {
			return fmt.Errorf("create a table in the copy: %w", err)
		}
		if _, err := c.reader.PgConn().CopyFrom(ctx, places, "COPY pg_temp.places FROM STDIN"); err != nil {
			return fmt.Errorf("load the rows' places: %w", err)
		}
		if _, err := c.reader.Exec(ctx, "ANALYZE pg_temp.places"); err != nil {
			return fmt.Errorf("analyze the rows' places: %w", err)
		}
	}
	return nil
}

// send streams the result of a query on the copy into a table on the primary.
func (c *openCopy) send(ctx context.Context, query string, to *pgx.Conn, table string) error {
	r, w := io.Pipe()
	read := make(chan error, 1)
	go func() {
		out := &draining{Writer: w}
		_, err := c.reader.PgConn().CopyTo(ctx, out, "COPY ("+query+") TO STDOUT")
		_ = w.CloseWithError(err)
		read <- err
	}()
	_, err := to.PgConn().CopyFrom(ctx, r, "COPY "+table+" FROM STDIN")
	_ = r.Close()
	if readErr := <-read; readErr != nil {
		return fmt.Errorf("read the copy: %w", readErr)
	}
	return err
}

// draining discards what its reader no longer wants. A failed write would close the copy's session, which a retry needs.
type draining struct{ io.Writer }

func (d *draining) Write(p []byte) (int, error) {
	if _, err := d.Writer.Write(p); err != nil {
		d.Writer = io.Discard
	}
	return len(p), nil
}
