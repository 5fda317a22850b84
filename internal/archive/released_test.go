package archive_test

import (
	"fmt"
	"os"
	"testing"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/ship"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// releasedSite has an archive that a cluster of release daba46d wrote with PostgreSQL 15. Its
// template databases were dropped to keep it small.
func releasedSite(t *testing.T, name string) *site {
	in, err := localpg.Find(t.Context(), "", 15, "")
	if err != nil {
		t.Skip(err)
	}
	s, dir := newSiteWith(t, in.BinDir, testenv.Memory(t)), released.Second.Copy(t, "archives")
	s.use(archive.Options{Options: bucket.Options{URL: "file://" + dir + "/" + name}, AgeIdentityFile: dir + "/age-test-key.txt"})
	return s
}

// The archive has a backup, a restore point, a switchover, complete segments and tails.
func TestReleasedArchiveRestoresAndContinues(t *testing.T) {
	t.Parallel()
	s := releasedSite(t, "plain")
	old := s.catalog().Backups[0].ID
	p := s.restored()
	equal(t, "ledger", p.ledger(), "abcdefg")

	p.startShipping(ship.Config{}).write("h")
	check(t, p.shipper.Flush(t.Context(), p.lsn()))
	equal(t, "audit", fmt.Sprint(p.audit()), "{[] <nil>}")
	s.restores("abcdefgh", "--backup", old)
	if testenv.Long() {
		s.restores("abc", "--to-name", "c")
		s.verify(0, "passed")
	}
	// Its checksum objects do not record sizes.
	key := s.options.Directory() + "/shop/" + s.keys("wals/00000001")[1]
	check(t, os.Truncate(key, 100))
	p.stopShipping()
	equal(t, "a truncated segment is found", archive.IsDamage(p.startShipping(ship.Config{}).audit().Problem), true)
}

func TestReleasedEncryptedArchiveRestores(t *testing.T) {
	t.Parallel()
	releasedSite(t, "encrypted").restores("ab")
}
