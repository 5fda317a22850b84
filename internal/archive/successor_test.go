package archive_test

import (
	"os"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/ship"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// Another server stands for the upgraded one, which has a new system identifier too.
func TestCommandsFollowAMajorUpgrade(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	s := newSite(t)
	owner := ship.Config{Identity: archive.Identity{Owner: "the cluster"}}
	old := s.initdb().startShipping(owner)
	oldBackup := old.backup(old)
	old.write("a")
	old.shipped()
	offsite, neglected := *s, *s
	for _, c := range []*site{&offsite, &neglected} {
		o := s.options
		o.URL = "file://" + s.mkdir()
		c.use(o)
		s.holdfast(0, "has a backup", "backup", "copy", "--to", o.URL+"/shop")
	}
	beforeB := old.sql("SELECT pg_create_restore_point('reused')", "SELECT clock_timestamp()")
	old.write("b")
	old.shipped()
	old.stopShipping()

	upgraded := *s
	var err error
	upgraded.store, err = archive.Open(t.Context(), s.options, "shop-pg18")
	check(t, err)
	p := upgraded.otherCluster().startShipping(owner)
	p.sql("CREATE TABLE ledger (id serial, entry text)")
	p.write("abc")
	p.shipped()
	check(t, s.store.SetSuccessor(t.Context(), "shop-pg18"))
	s.restoreFails(1, "lacks the commits since the major upgrade")
	newBackup := p.backup(p)
	beforeD := p.sql("SELECT pg_create_restore_point('reused')", "SELECT pg_sleep(0.001)", "SELECT clock_timestamp()") // a backup's end is rounded up
	p.write("d")
	p.shipped()
	p.stopShipping()

	s.restores("abc", "--to-name", "reused")
	s.holdfast(0, `"archive": "`+upgraded.store.URL(), "backup", "list", "--json")
	s.holdfast(0, `"archive": "`+s.store.URL()+`"`, "backup", "list", "--json", "--old-archive")
	s.verify(0, `"backup": "`+newBackup.ID, "--checksums-only", "--json")
	s.holdfast(0, "Pinned", "backup", "pin", oldBackup.ID)
	s.restores("abc", "--to-time", beforeD)

	s.holdfast(0, "shop-pg18 has a backup", "backup", "copy", "--to", offsite.options.URL+"/shop")
	s.holdfast(0, "Copied 0 objects", "backup", "copy", "--to", offsite.options.URL+"/shop")
	offsite.restores("abcd")
	offsite.restores("a", "--to-time", beforeB) // which needs the last commit before the upgrade

	check(t, os.RemoveAll(strings.TrimPrefix(s.store.URL(), "file://")))
	check(t, s.store.SetSuccessor(t.Context(), "shop-pg18"))
	s.holdfast(0, "shop-pg18 has a backup", "backup", "copy", "--to", neglected.options.URL+"/shop")

	check(t, upgraded.store.SetSuccessor(t.Context(), "shop"))
	s.holdfast(3, "cannot continue", "backup", "list")
}
