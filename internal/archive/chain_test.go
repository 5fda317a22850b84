package archive_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"

	"filippo.io/age"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/basebackup"
	"github.com/holdfast-db/holdfast/internal/archive/ship"
	"github.com/holdfast-db/holdfast/internal/infra/bucket/buckettest"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// increment takes an incremental backup and checks that it builds on parent.
func (p *server) increment(primary *server, parent archive.Backup) archive.Backup {
	p.t.Helper()
	b, err := p.tryBackup(basebackup.Options{SwitchWAL: primary.SwitchWAL, Incremental: true, Secret: []byte("a")})
	check(p.t, err)
	if b.Parent != parent.ID {
		p.t.Fatalf("backup %s builds on %q, want %s: %s", b.ID, b.Parent, parent.ID, b.FullBecause)
	}
	return b
}

// fullInstead asks for an incremental backup and checks why it is a full one.
func (p *server) fullInstead(why string, o basebackup.Options) archive.Backup {
	p.t.Helper()
	o.Incremental = true
	b, err := p.tryBackup(o)
	check(p.t, err)
	if b.Incremental() || !strings.Contains(b.FullBecause, why) {
		p.t.Errorf("backup %s is full because %q, want %q", b.ID, b.FullBecause, why)
	}
	return b
}

// chain is an archive with a full backup and two increments. Its ledger reads "abc".
type chain struct {
	primary             *server
	full, first, second archive.Backup
	rows                string // see chainRows
}

// chainRows depends on the visibility map, whose pages can change without a new LSN.
const chainRows = `SET enable_seqscan = off; SET enable_bitmapscan = off;
SELECT concat_ws(' ', (SELECT sum(n) FROM big WHERE n > 0), (SELECT count(*) FROM regrown), (SELECT count(*) FROM there), to_regclass('dropped'))`

func writeChain(s *site) (c chain) {
	p := s.initdb().startShipping(ship.Config{})
	p.sql("CREATE TABLE big AS SELECT n, md5(n::text) FROM generate_series(1, 30000) n", "CREATE INDEX ON big (n)", "VACUUM big",
		"CREATE TABLE regrown AS SELECT generate_series(1, 9000) n", "CREATE TABLE dropped AS SELECT 1",
		"CREATE TABLESPACE gone LOCATION '"+s.mkdir()+"'", "CREATE TABLE moved TABLESPACE gone AS SELECT 1")
	c.full = p.fullInstead("no earlier backup", basebackup.Options{Secret: []byte("a")})
	p.write("a")
	p.sql("DELETE FROM big WHERE n % 5000 = 0", "DELETE FROM regrown WHERE n > 100", "VACUUM regrown", "DROP TABLE dropped",
		"CREATE TABLESPACE extra LOCATION '"+s.mkdir()+"'", "CREATE TABLE there TABLESPACE extra AS SELECT generate_series(1, 500) n")
	c.first = p.increment(p, c.full)
	p.write("b")
	p.sql("INSERT INTO regrown SELECT generate_series(1, 5000)", "ALTER TABLE moved SET TABLESPACE pg_default", "DROP TABLESPACE gone")
	c.second = p.increment(p, c.first)
	p.write("c")
	p.shipped()
	eventually(s.t, "replaced tails are deleted", func() bool {
		return len(s.keys("holdfast/tail/")) == len(s.keys("holdfast/tail/"+wal.SegmentAt(1, p.lsn(), 1<<20).Name()))
	})
	c.primary, c.rows = p, p.sql(chainRows)
	if c.second.StoredSize*10 > c.full.StoredSize {
		s.t.Errorf("an increment stores %d bytes, and the full backup %d", c.second.StoredSize, c.full.StoredSize)
	}
	return c
}

func TestIncrementalBackups(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	c := writeChain(s)
	s.sub("restore", c.testRestore)
	s.sub("delta", c.testDelta)
	s.sub("lost objects", c.testLostObjects)
	s.sub("flipped bits", c.testFlippedBits)
	s.sub("copy", c.testCopy)
	s.sub("suspect", c.testSuspect)
	c.testAudit(t, s)
	c.testPrune(t, s)
}

func (c chain) testRestore(t *testing.T, s *site) {
	r := s.restored()
	equal(t, "ledger", r.ledger(), "abc")
	equal(t, "rows", r.sql(chainRows), c.rows)
	r.Kill()
	s.verify(0, "Restored backup "+c.second.ID)
	s.holdfast(0, c.first.ID+"  verified 2", "backup", "list")
	if testenv.Long() {
		s.restores("a", "--to-lsn", c.first.EndLSN.String())
		s.restores("", "--to-lsn", c.full.EndLSN.String())
		s.restores("abc", "--backup", c.first.ID)
		s.verify(0, "pg_verifybackup", c.first.ID)
	}
}

// needed returns objects without which the second increment cannot be restored.
func (c chain) needed() []string {
	first, second := "holdfast/increments/"+c.first.ID, "holdfast/increments/"+c.second.ID
	return []string{"base/" + c.full.ID + "/data.tar.zst", c.first.Files[0].Key, c.second.Files[0].Key, "base/" + c.full.ID + "/backup.info",
		first + "/backup.info", first + "/chain.json", first + "/files.json", second + "/backup.info", second + "/chain.json", second + "/files.json"}
}

func (c chain) testLostObjects(t *testing.T, s *site) {
	for _, key := range c.needed() {
		intact := buckettest.Get(t, s.faults, key)
		for _, damaged := range [][]byte{intact[:len(intact)/2], nil} {
			buckettest.Put(t, s.faults, key, damaged)
			if damaged == nil {
				check(t, s.faults.Delete(t.Context(), key))
			}
			catalog := s.catalog()
			if b, _ := catalog.Backup(c.second.ID); catalog.Restorable(b) || !catalog.NeedsBackup() {
				t.Errorf("%s looks restorable without %s", b.ID, key)
			}
			s.holdfast(3, key, "restore", "--to", s.newPath())
			if key == c.second.Files[0].Key {
				s.holdfast(3, "add --backup "+c.first.ID, "restore", "--to", s.newPath())
			}
		}
		buckettest.Put(t, s.faults, key, intact)
	}
	check(t, s.store.DeleteBackup(t.Context(), c.full.ID)) // as barman and earlier versions prune
	equal(t, "ranges without the full backup", len(s.catalog().Ranges()), 0)
	s.holdfast(0, "DAMAGED: base/"+c.full.ID+"/backup.info is missing", "backup", "list")
	s.holdfast(3, c.full.ID, "backup", "verify")
}

// Only reading finds these. Verifying one backup of the chain marks all that need the object.
func (c chain) testFlippedBits(t *testing.T, s *site) {
	for i, verified := range []string{c.second.ID, c.first.ID} {
		key := c.needed()[i]
		intact := buckettest.Get(t, s.faults, key)
		flipped := bytes.Clone(intact)
		flipped[len(flipped)/2] ^= 4
		buckettest.Put(t, s.faults, key, flipped)
		s.restoreFails(3, key)
		s.restoreFails(3, []string{"choose another backup", "add --backup " + c.full.ID}[i]) // every backup needs the first
		s.verify(3, key, verified)
		equal(t, "failed backups", strings.Count(s.holdfast(0, "", "backup", "list"), "FAILED verification"), 3-i)
		buckettest.Put(t, s.faults, key, intact)
		s.verify(0, "match", "--checksums-only", verified)
		equal(t, "failed backups after the repair", strings.Count(s.holdfast(0, "", "backup", "list"), "FAILED verification"), 0)
	}
}

func (c chain) testSuspect(t *testing.T, s *site) {
	check(t, s.store.MarkSuspect(t.Context(), c.second.ID, "its member had a damaged page"))
	s.holdfast(0, "from backup "+c.first.ID, "restore", "--to", s.newPath())
}

func (c chain) testCopy(t *testing.T, s *site) {
	second := newSite(t)
	second.fail(buckettest.OpPut, c.first.Files[0].Key)
	_, err := archive.Copy(t.Context(), second.store, s.store, nil)
	wantError(t, err, errOutage)
	equal(t, "backups after an interrupted copy", len(second.catalog().Backups), 1)
	s.holdfast(0, "Copied", "backup", "copy", "--to", second.store.URL())
	equal(t, "increments", fmt.Sprint(second.keys("holdfast/increments/")), fmt.Sprint(s.keys("holdfast/increments/")))
	second.verify(0, "match", "--checksums-only")

	gateway := s3test.Start(t)
	for gaps, key := range []string{c.second.Files[0].Key, second.catalog().WAL.Key(c.second.BeginLSN)} {
		onS3 := newSite(t)
		onS3.use(archive.Options{Options: gateway.Options("copy" + strconv.Itoa(gaps))})
		second.testCopyOfDamage(t, newSite(t), key, gaps)
		second.testCopyOfDamage(t, onS3, key, gaps)
	}
}

// testCopyOfDamage corrupts and then deletes an object that a restore of the latest commit needs.
// Each copy fails, and reports that many gaps, until the object is sound again.
func (s *site) testCopyOfDamage(t *testing.T, to *site, key string, gaps int) {
	copyTo := []string{"backup", "copy", "--to", to.options.URL + "/shop", "--to-endpoint", to.options.Endpoint, "--to-credentials-file", to.options.CredentialsFile}
	sound := buckettest.Get(t, s.faults, key)
	flipped := slices.Clone(sound)
	flipped[len(flipped)/2] ^= 1
	check(t, s.faults.Put(t.Context(), key, strings.NewReader(string(flipped))))
	text := s.holdfast(3, key+" is corrupt in the source", copyTo...)
	equal(t, "printed gaps", strings.Count(text, "The copy has a gap"), gaps)
	var report struct {
		Archive     string        `json:"archive"`
		Corrupt     []string      `json:"corrupt"`
		Gaps        []archive.Gap `json:"gaps"`
		NeedsBackup bool          `json:"needs_backup"`
	}
	check(t, json.Unmarshal([]byte(s.holdfast(3, key+" is corrupt in the source", append(copyTo, "--json")...)), &report))
	equal(t, "archive", report.Archive, to.store.URL())
	equal(t, "corrupt", strings.Join(report.Corrupt, " "), key)
	equal(t, "gaps", len(report.Gaps), gaps)
	equal(t, "needs_backup", report.NeedsBackup, true)
	equal(t, "the copy has the corrupt object", slices.Contains(to.keys(""), key), false)
	equal(t, "the copy needs a backup", to.catalog().NeedsBackup(), true)
	check(t, s.faults.Delete(t.Context(), key))
	s.holdfast(3, "has no backup that leads to the latest commit", copyTo...)
	check(t, s.faults.Put(t.Context(), key, strings.NewReader(string(sound))))
	s.holdfast(0, "has a backup and its WAL up to", copyTo...)
	to.verify(0, "match", "--checksums-only")
}

func (c chain) testAudit(t *testing.T, s *site) {
	p := c.primary
	for _, key := range c.needed() {
		check(t, p.audit().Problem)
		intact := buckettest.Get(t, s.faults, key)
		check(t, s.faults.Delete(t.Context(), key))
		if problem := p.audit().Problem; !strings.Contains(fmt.Sprint(problem), key) {
			t.Errorf("without %s, the audit reports %v", key, problem)
		}
		buckettest.Put(t, s.faults, key, intact)
	}
	check(t, p.audit().Problem)
	key := c.needed()[0]
	intact := buckettest.Get(t, s.faults, key)
	buckettest.Put(t, s.faults, key, make([]byte, len(intact)))
	equal(t, "an overwritten tar of the full backup is found", strings.Contains(fmt.Sprint(p.audit().Problem), key), true)
	buckettest.Put(t, s.faults, key, intact)
	check(t, p.audit().Problem)
}

func (c chain) testPrune(t *testing.T, s *site) {
	p := c.primary
	s.holdfast(0, "Backups: none", "backup", "prune", "--keep", "1")
	s.fail(buckettest.OpPut, "chain.json")
	_, err := p.tryBackup(basebackup.Options{Incremental: true})
	wantError(t, err, errOutage)
	s.faults.SetHook(nil)
	equal(t, "objects of a failed increment", slices.Max(s.keys("holdfast/increments/")) < "holdfast/increments/"+c.second.ID+"0", true)

	check(t, s.faults.Delete(t.Context(), "holdfast/increments/"+c.first.ID+"/page_hashes.zst"))
	check(t, p.audit().Problem) // a restore does not need them
	full := p.fullInstead("page hashes of backup "+c.first.ID, basebackup.Options{})
	s.holdfast(0, "Pinned", "backup", "pin", c.first.ID)
	s.holdfast(0, "Backups: "+c.second.ID+"\n", "backup", "prune", "--keep", "1")
	s.verify(0, "match", "--checksums-only")
	s.restores("a", "--to-lsn", c.first.EndLSN.String())

	s.holdfast(0, "Released", "backup", "pin", "--release", c.first.ID)
	s.fail(buckettest.OpDelete, c.first.ID)
	plan, err := s.catalog().PlanPrune(archive.Retention{Backups: 1}, full.EndTime)
	check(t, err)
	wantError(t, s.store.Prune(t.Context(), plan), errOutage)
	equal(t, "an interrupted prune leaves an orphan", slices.ContainsFunc(s.catalog().Backups, func(b archive.Backup) bool { return b.Damage != nil }), false)
	s.holdfast(0, "Kept: "+full.ID+"\n", "backup", "prune", "--keep", "1")
	equal(t, "objects of increments", len(s.keys("holdfast/increments/")), 0)
}

func TestIncrementalBackupsOfEveryMajorVersion(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for major := postgres.MinMajor; major <= postgres.MaxMajor; major++ {
		t.Run(strconv.Itoa(major), func(t *testing.T) {
			s := newSiteWith(t, testenv.PostgresMajor(t, major), testenv.Memory(t))
			writeChain(s).testRestore(t, s)
			testChainAcrossAFailover(t, newSiteWith(t, s.install.BinDir, testenv.Memory(t)))
		})
	}
}

// A chain continues on another member, under concurrent writes, and on the next timeline.
func testChainAcrossAFailover(t *testing.T, s *site) {
	old := s.initdb().startShipping(ship.Config{})
	last := old.backup(old)
	p := old.seedStandby()
	old.sql("CREATE DATABASE other", "CHECKPOINT")
	p.catchUp(old)
	stop, stopped := make(chan struct{}), make(chan error)
	go func() {
		var err error
		for err == nil {
			select {
			case <-stop:
				stopped <- nil
				return
			default:
				_, err = old.query("TRUNCATE filler; INSERT INTO filler SELECT repeat('x', 970) FROM generate_series(1, 20); INSERT INTO ledger (entry) VALUES ('x'); SELECT pg_sleep(0.01)")
			}
		}
		stopped <- err
	}()
	last = p.increment(old, last)
	close(stop)
	check(t, <-stopped)
	old.shipped()
	s.verify(0, "pg_verifybackup, replay")
	p.catchUp(old)
	old.stopShipping()
	old.Kill()
	p.promote()
	p.startShipping(ship.Config{}).write("a")
	p.sql("DROP DATABASE other")
	p.increment(p, last)
	standby := p.seedStandby()
	p.write("b")
	standby.catchUp(p)
	equal(t, "ledger of a standby that was seeded from the chain", standby.ledger(), p.ledger())
	p.shipped()
	s.restores(p.ledger())
	s.verify(0, "pg_verifybackup, replay")
}

// The writer has only the public key.
func TestEncryptedChain(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := newSite(t)
	key, _ := age.GenerateHybridIdentity()
	s.options.AgeRecipients = []string{key.Recipient().String()}
	s.use(s.options)
	s.options.AgeIdentityFile = s.newPath() // for restores only
	check(t, os.WriteFile(s.options.AgeIdentityFile, []byte(key.String()), 0o600))
	c := writeChain(s)
	for _, key := range s.keys("holdfast/increments/") {
		if strings.Contains(key, ".pages") != strings.HasSuffix(key, ".pages.zst.age") {
			t.Errorf("%s is not encrypted", key)
		}
	}
	c.testRestore(t, s)

	p := c.primary
	full := p.fullInstead("another member", basebackup.Options{Secret: []byte("b")})
	s.use(s.options) // now with the private key
	p.increment(p, full)
	s.verify(0, "pg_verifybackup")
	next, _ := age.GenerateHybridIdentity()
	s.options.AgeRecipients = append(s.options.AgeRecipients, next.Recipient().String())
	s.use(s.options)
	p.fullInstead("keys have changed", basebackup.Options{Secret: []byte("b")})
}
