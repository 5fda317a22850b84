package archive_test

import (
	"fmt"
	"os"
	"strings"
	"testing"

	"filippo.io/age"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/basebackup"
	"github.com/holdfast-db/holdfast/internal/archive/ship"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const releasedChain = "archives/incremental"

// TestRecordChain takes the steps that leave a release's files: see released.Record. The archive
// is encrypted. It has a full backup and two increments, and an earlier backup was pruned.
func TestRecordChain(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := newSiteWith(t, testenv.PostgresMajor(t, 15), testenv.Memory(t))
	key, err := age.GenerateX25519Identity() //nolint:staticcheck // users of the releases have such keys
	check(t, err)
	s.options.AgeRecipients, s.options.AgeIdentityFile = []string{key.Recipient().String()}, s.newPath()
	keyFile := fmt.Appendln(nil, "# A test key. It protects only the sample archive beside it.\n"+key.String())
	check(t, os.WriteFile(s.options.AgeIdentityFile, keyFile, 0o600))
	s.use(s.options)

	p := s.initdb()
	p.sql("UPDATE pg_database SET datistemplate = false", "DROP DATABASE template0", "DROP DATABASE template1",
		"DROP SCHEMA information_schema CASCADE", "DELETE FROM pg_description", "DELETE FROM pg_collation WHERE collprovider = 'i'",
		"VACUUM (FULL, FREEZE)", "VACUUM FREEZE") // this keeps the backup small
	p.sql("CREATE TABLE shrunk AS SELECT generate_series(1, 2000) n", "CREATE TABLE dropped AS SELECT 1", "SELECT pg_switch_wal()", "CHECKPOINT")
	p.startShipping(ship.Config{}).backup(p)
	full, err := p.tryBackup(basebackup.Options{SwitchWAL: p.SwitchWAL, Secret: []byte("a")})
	check(t, err)
	p.write("a")
	p.sql("DELETE FROM shrunk WHERE n > 100", "VACUUM shrunk", "DROP TABLE dropped")
	first := p.increment(p, full)
	p.write("b")
	p.sql("CREATE TABLE added AS SELECT generate_series(1, 500) n")
	p.increment(p, first)
	p.write("c")
	p.shipped()
	p.stopShipping()
	s.holdfast(0, "Kept: "+full.ID, "backup", "prune", "--keep", "1")
	released.RecordDir(t, releasedChain+"/shop", s.options.Directory()+"/shop", func(string) bool { return true })
	released.Record(t, releasedChain+"/age-test-key.txt", keyFile)
}

// releasedChainOptions returns the options for a copy of the archive of TestRecordChain.
func releasedChainOptions(t *testing.T, r released.Release) archive.Options {
	dir := r.Copy(t, releasedChain)
	lines := r.Lines(t, releasedChain+"/age-test-key.txt")
	key, err := age.ParseX25519Identity(strings.TrimSpace(string(lines[len(lines)-1])))
	check(t, err)
	return archive.Options{Options: bucket.Options{URL: "file://" + dir},
		AgeRecipients: []string{key.Recipient().String()}, AgeIdentityFile: dir + "/age-test-key.txt"}
}

func TestReleasedChainIsListed(t *testing.T) {
	released.EachWith(t, releasedChain, func(t *testing.T, r released.Release) {
		a, err := archive.Open(t.Context(), releasedChainOptions(t, r), "shop")
		check(t, err)
		c, err := a.Load(t.Context(), 0)
		check(t, err)
		if len(c.Backups) != 3 {
			t.Fatalf("backups %+v", c.Backups)
		}
		for i, b := range c.Backups {
			equal(t, b.ID+" is restorable", c.Restorable(b), true)
			equal(t, "length of the chain of "+b.ID, len(b.Chain()), i+1)
			key, err := a.ReadHashKey(t.Context(), b)
			check(t, err)
			equal(t, "the writer's secret gives the hash key of "+b.ID, string(a.NewHashKey([]byte("a"))) == string(key), true)
		}
		pruned, err := a.Pruned(t.Context())
		check(t, err)
		if len(pruned) != 1 || pruned[0] >= c.Backups[0].ID {
			t.Errorf("pruned backups %q, want one from before %s", pruned, c.Backups[0].ID)
		}
	})
}

func TestReleasedChainRestoresAndContinues(t *testing.T) {
	t.Parallel()
	released.EachWith(t, releasedChain, func(t *testing.T, r released.Release) {
		s := newSiteWith(t, testenv.PostgresMajor(t, 15), testenv.Memory(t))
		s.use(releasedChainOptions(t, r))
		backups := s.catalog().Backups
		p := s.restored()
		equal(t, "ledger", p.ledger(), "abc")
		equal(t, "rows", p.sql("SELECT concat_ws(' ', (SELECT count(*) FROM shrunk), (SELECT count(*) FROM added), to_regclass('dropped'))"), "100 500")

		// The next increment is small only if today's page hashes equal the released ones.
		p.startShipping(ship.Config{}).write("d")
		if next := p.increment(p, backups[2]); next.StoredSize*4 > backups[0].StoredSize {
			t.Errorf("the next increment stores %d bytes, and the full backup %d", next.StoredSize, backups[0].StoredSize)
		}
		if testenv.Long() {
			p.shipped()
			s.restores("abcd")
			s.restores("a", "--to-lsn", backups[1].EndLSN.String())
		}
	})
}
