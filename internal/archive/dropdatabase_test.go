package archive_test

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/ship"
)

func TestRestoreUndoesDropDatabase(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	p := s.initdb("wal_compression=on").startShipping(ship.Config{})
	p.sql("CREATE DATABASE first", "CREATE DATABASE second")
	b := p.backup(p)
	p.write("a")
	before := p.sql("SELECT clock_timestamp()")
	p.sql("DROP DATABASE first")
	p.write("b")
	xid := p.sql("SELECT txid_current() + 1")
	p.sql("DROP DATABASE second")
	p.shipped()
	for _, c := range []struct{ flag, target, database, ledger string }{{"--to-time", before, "first", "a"}, {"--before-xid", xid, "second", "ab"}} {
		r := s.restored(c.flag, c.target)
		equal(t, "ledger", r.ledger(), c.ledger)
		equal(t, "database", s.run("psql", r.DSN()+" dbname="+c.database, "-XAtc", "SELECT current_database()"), c.database+"\n")
		r.Kill()
	}

	check(t, s.store.PutVerification(t.Context(), archive.Verification{Backup: b.ID, Failure: "pg_amcheck"}))
	s.holdfast(exitRefused, "failed its last verification", "restore", "--to", s.newPath())
}
