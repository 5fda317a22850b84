package archive_test

import (
	"fmt"
	"testing"

	"github.com/holdfast-db/holdfast/internal/archive/basebackup"
	"github.com/holdfast-db/holdfast/internal/archive/pagelist"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/archive/ship"
	"github.com/holdfast-db/holdfast/internal/infra/bucket/buckettest"
)

func TestScratchLeavesOutLargeFiles(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	p := s.initdb().startShipping(ship.Config{})
	p.sql("CREATE TABLE large AS SELECT n, repeat('x', 1000) FROM generate_series(1, 12000) n", "CREATE TABLE needed AS SELECT n FROM generate_series(1, 20000) n")
	full := p.backup(p)
	p.sql("DELETE FROM large WHERE n < 100", "UPDATE needed SET n = 0 WHERE n < 100")
	_, err := p.tryBackup(basebackup.Options{Incremental: true, SwitchWAL: p.SwitchWAL})
	check(t, err)
	p.sql("DELETE FROM large WHERE n < 200", "DELETE FROM needed WHERE n > 19000")
	p.shipped()
	path := p.sql("SELECT pg_relation_filepath('large')")
	check(t, s.store.WalkHashes(t.Context(), full, func(object string, e pagelist.Entry, _ pagelist.Source) error {
		if e.Name == path {
			s.fail(buckettest.OpGet, object)
		}
		return nil
	}))

	dir := s.newPath()
	c, err := restore.Scratch(t.Context(), s.store, restore.Options{Dir: dir, BinDir: s.install.BinDir, Wait: -1}, func(f restore.File) bool {
		return fmt.Sprint("base/", f.Database, "/", f.Number) == path
	})
	check(t, err)
	defer c.Kill()
	const sums = "SELECT count(*) || ' ' || sum(n) FROM needed"
	equal(t, "rows", s.run("psql", "-h", c.SocketDir, "-p", "5432", "-U", p.User, "-XAtc", sums, "postgres"), p.sql(sums)+"\n")
	equal(t, "omitted files", len(c.Omitted), 1)
	check(t, c.Stop())
	s.wantUnusable(dir)
}
