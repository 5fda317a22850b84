package archive_test

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/ship"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// releasedSite has an archive that a released cluster wrote with PostgreSQL 15. Its template
// databases were dropped to keep it small.
func releasedSite(t *testing.T, r released.Release, name string) *site {
	s, dir := newSiteWith(t, testenv.PostgresMajor(t, 15), testenv.Memory(t)), t.TempDir()
	check(t, os.Rename(r.Copy(t, name), dir+"/shop"))
	s.use(archive.Options{Options: bucket.Options{URL: "file://" + dir}, AgeIdentityFile: releasedKey(t, r)})
	return s
}

func releasedKey(t *testing.T, r released.Release) string {
	return r.Copy(t, "archives") + "/age-test-key.txt"
}

// The archive has a backup, a restore point, a switchover, complete segments and tails. That of an
// upgraded cluster also has a setting from after the backup.
func TestReleasedArchiveRestoresAndContinues(t *testing.T) {
	t.Parallel()
	for name, workMem := range map[string]string{"archives/plain/shop": "", "archives/upgraded/test-pg15": "7MB"} {
		released.EachWith(t, name, func(t *testing.T, r released.Release) {
			t.Parallel()
			restoreAndContinue(t, releasedSite(t, r, name), workMem)
		})
	}
}

func restoreAndContinue(t *testing.T, s *site, workMem string) {
	old := s.catalog().Backups[0].ID
	p := s.restored()
	equal(t, "ledger", p.ledger(), "abcdefg")
	if workMem != "" {
		equal(t, "work_mem", p.sql("SHOW work_mem"), workMem)
	}

	p.startShipping(ship.Config{}).write("h")
	check(t, p.shipper.Flush(t.Context(), p.lsn()))
	equal(t, "audit", fmt.Sprint(p.audit()), "{[] <nil>}")
	s.restores("abcdefgh", "--backup", old)
	if testenv.Long() {
		s.restores("abc", "--to-name", "c")
		s.verify(0, "passed")
	}
	// The checksum objects of release daba46d do not record sizes.
	segments := slices.DeleteFunc(s.keys("wals/"), func(key string) bool { return strings.Contains(key, ".history") })
	check(t, os.Truncate(s.options.Directory()+"/shop/"+segments[1], 100))
	p.stopShipping()
	equal(t, "a truncated segment is found", archive.IsDamage(p.startShipping(ship.Config{}).audit().Problem), true)
}

func TestReleasedEncryptedArchiveRestores(t *testing.T) {
	t.Parallel()
	released.EachWith(t, "archives/encrypted", func(t *testing.T, r released.Release) {
		releasedSite(t, r, "archives/encrypted/shop").restores("ab")
	})
}

func TestReleasedEncryptedSettings(t *testing.T) {
	released.EachWith(t, "archives/encrypted-settings", func(t *testing.T, r released.Release) {
		o := archive.Options{Options: bucket.Options{URL: "file://" + r.Copy(t, "archives/encrypted-settings")}, AgeIdentityFile: releasedKey(t, r)}
		a, err := archive.Open(t.Context(), o, "test")
		check(t, err)
		id, err := a.ReadIdentity(t.Context())
		check(t, err)
		equal(t, "encrypted", id.Encrypted, true)
		objects, err := a.Bucket.List(t.Context(), "holdfast/settings/", "")
		check(t, err)
		files, err := a.ReadSettings(t.Context(), archive.Settings{Object: objects[0]})
		check(t, err)
		equal(t, "postgresql.conf is there", strings.Contains(string(files["postgresql.conf"]), "max_connections"), true)
	})
}

// Of the archive from before a major upgrade, only the records are kept here.
func TestReleasedArchiveNamesItsSuccessor(t *testing.T) {
	released.EachWith(t, "archives/upgraded", func(t *testing.T, r released.Release) {
		url := "file://" + r.Copy(t, "archives/upgraded")
		before, err := archive.Open(t.Context(), archive.Options{Options: bucket.Options{URL: url}}, "test")
		check(t, err)
		next, err := before.Successor(t.Context())
		check(t, err)
		equal(t, "successor", next, url+"/test-pg15")
		after, err := archive.OpenURL(t.Context(), archive.Options{Options: bucket.Options{URL: next}})
		check(t, err)
		first, err := before.ReadIdentity(t.Context())
		check(t, err)
		second, err := after.ReadIdentity(t.Context())
		check(t, err)
		if first.SystemID == second.SystemID || first.Owner != second.Owner || first.Owner == "" {
			t.Errorf("identities %+v and %+v", first, second)
		}
		c, err := after.Load(t.Context(), 0)
		check(t, err)
		if v := c.Backups[0].Verification; v == nil || !v.OK {
			t.Errorf("verification %+v", v)
		}
	})
}
