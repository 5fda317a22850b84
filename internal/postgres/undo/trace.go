package undo

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// side is one of the two copies.
type side int

const (
	before side = iota // has the row versions that the transaction ended
	after              // has those that it added
)

// firstUserOID is also the lowest number of a file that initdb has not made.
const firstUserOID = 16384

// trace is where a transaction has changed rows, by the WAL. The places are in files, so that its
// memory does not grow with the rows.
type trace struct {
	database uint32
	files    [2]map[uint32]bool // by side, the numbers of the changed files
	shared   map[uint32]bool    // those of the shared catalogs

	spools  [2]*os.File
	writers [2]*bufio.Writer
}

func newTrace(dir string) (*trace, error) {
	t := &trace{shared: map[uint32]bool{}}
	for s := range t.spools {
		f, err := os.Create(filepath.Join(dir, fmt.Sprint("places-", s)))
		if err != nil {
			t.close()
			return nil, fmt.Errorf("create a file for the rows' places: %w", err)
		}
		t.spools[s], t.writers[s], t.files[s] = f, bufio.NewWriter(f), map[uint32]bool{}
	}
	return t, nil
}

func (t *trace) close() {
	for _, f := range t.spools {
		_ = f.Close() // a nil file only returns an error
	}
}

// placesTable matches the lines that add writes.
const placesTable = "places (file pg_catalog.oid, tid pg_catalog.tid, xid pg_catalog.xid, contested boolean)"

// add notes a row version. xid has written it, which matters only after. contested says that another
// transaction has changed the row too.
func (t *trace) add(s side, p xlog.Place, xid uint32, contested bool) {
	if p.Database == 0 {
		t.shared[p.Number] = true
		return
	}
	t.database, t.files[s][p.Number] = p.Database, true
	fmt.Fprintf(t.writers[s], "%d\t(%d,%d)\t%d\t%t\n", p.Number, p.Block, p.Item, xid, contested) // places returns the error
}

func (t *trace) places(s side) (io.Reader, error) {
	if err := t.writers[s].Flush(); err != nil {
		return nil, fmt.Errorf("write the rows' places: %w", err)
	}
	_, err := t.spools[s].Seek(0, io.SeekStart)
	return t.spools[s], err
}

func (t *trace) touches(file uint32) bool { return t.files[before][file] || t.files[after][file] }

// eachRowChange visits the records that change rows, and those that end a transaction with nil
// contents. wanted chooses by the ID of the transaction or subtransaction.
func (u *Undo) eachRowChange(ctx context.Context, wanted func(uint32) bool, visit func(xlog.Record, *xlog.Contents) error) error {
	var contents xlog.Contents
	var failed error
	err := u.sources.Records(ctx, u.found.from, u.found.last.end, func(r xlog.Record) bool {
		switch {
		case len(r.Ends().XIDs) > 0:
			failed = visit(r, nil)
		case !wanted(r.XID()):
		case r.DropsDatabase():
			failed = refuse("transaction %d dropped a database: bring that back with `holdfast database restore NAME --before-xid %[1]d`", r.XID())
		case contents.Read(r) != nil:
			failed = fmt.Errorf("the WAL record at %s has an unknown layout: upgrade holdfast", r.Start)
		case contents.Op != xlog.NoRowOp && contents.Op != xlog.RowOverwrite:
			failed = visit(r, &contents)
		}
		return failed == nil
	})
	return cmp.Or(err, failed)
}

// traceTransaction fills u.trace for a single transaction.
func (u *Undo) traceTransaction(ctx context.Context) error {
	own := map[uint32]bool{}
	for _, xid := range u.found.first.xids {
		own[xid] = true
	}
	if len(own) > mostSubtransactions {
		return refuse("transaction %d has over %d subtransactions, which is too many: use `holdfast database restore`", u.request.XID, mostSubtransactions)
	}
	u.xids = u.found.first.xids[:1]
	err := u.eachRowChange(ctx, func(xid uint32) bool { return own[xid] }, func(r xlog.Record, c *xlog.Contents) error {
		if c == nil {
			return nil
		}
		if c.Old.Item != 0 {
			u.trace.add(before, c.Old, 0, false)
		}
		c.EachNew(func(p xlog.Place) { u.trace.add(after, p, r.XID(), false) })
		return nil
	})
	switch {
	case err != nil || u.trace.database != 0:
		return err
	case len(u.trace.shared) > 0:
		return refuse("transaction %d changed only roles, databases or tablespaces, which undo does not take back: see `holdfast cluster rollback`", u.request.XID)
	}
	return refuse("transaction %d changed no rows that the WAL records, as with an unlogged table", u.request.XID)
}

// mostSubtransactions fit into the part of a commit record that the WAL's reader keeps.
const mostSubtransactions = 250_000
