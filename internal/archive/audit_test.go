package archive_test

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/basebackup"
	"github.com/holdfast-db/holdfast/internal/archive/ship"
	"github.com/holdfast-db/holdfast/internal/infra/bucket/buckettest"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func (p *server) audit() archive.Audit {
	p.t.Helper()
	found, err := p.shipper.Audit(p.t.Context(), false)
	check(p.t, err)
	return found
}

func (s *site) lastKey(prefix string) string { return slices.Max(s.keys(prefix)) }

func TestAudit(t *testing.T) {
	t.Parallel()
	testAudit(t, newSite(t))
}

func TestAuditWithoutThePrivateKey(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := newSite(t)
	key, _ := age.GenerateHybridIdentity()
	s.options.AgeRecipients = []string{key.Recipient().String()}
	s.use(s.options)
	s.options.AgeIdentityFile = s.newPath() // for restores only
	check(t, os.WriteFile(s.options.AgeIdentityFile, []byte(key.String()), 0o600))
	testAudit(t, s)
}

func testAudit(t *testing.T, s *site) {
	p := s.initdb().startShipping(ship.Config{})
	wantError(t, p.audit().Problem, archive.ErrNoBackup)
	b := p.backup(p)
	p.fill(1100)
	for _, entry := range []string{"a", "b"} {
		p.write(entry)
		p.shipped()
	}
	equal(t, "audit of a sound archive", fmt.Sprint(p.audit()), "{[] <nil>}")

	truncate := func(key string) {
		data := buckettest.Get(t, s.faults, key)
		buckettest.Put(t, s.faults, key, data[:len(data)-1])
	}
	remove := func(key string) { check(t, s.faults.Delete(t.Context(), key)) }
	for _, prefix := range []string{"holdfast/tail/", "wals/"} {
		for _, damage := range []func(string){remove, truncate} {
			p.fill(1) // otherwise the last tail may be one that a repair has replaced
			p.shipped()
			damage(s.lastKey(prefix))
			if prefix == "wals/" { // a successor has not seen it intact
				p.stopShipping()
				p.startShipping(ship.Config{})
			}
			if found := p.audit(); len(found.Repaired) != 1 || found.Problem != nil {
				t.Errorf("%s: %+v", prefix, found)
			}
			equal(t, "audit after a repair", fmt.Sprint(p.audit()), "{[] <nil>}")
		}
	}
	s.restores("ab")

	tar := s.lastKey("base/" + b.ID + "/data")
	intact := buckettest.Get(t, s.faults, tar)
	buckettest.Put(t, s.faults, tar, bytes.Repeat([]byte{1}, len(intact)))
	for range 2 {
		equal(t, "an overwritten tar is found", strings.Contains(fmt.Sprint(p.audit().Problem), tar), true)
	}
	buckettest.Put(t, s.faults, tar, intact)
	check(t, p.audit().Problem)

	segment := s.lastKey("wals/")
	p.removeWAL(filepath.Base(segment)[:24])
	truncate(segment)
	equal(t, "a segment that pg_wal lacks is found", strings.Contains(fmt.Sprint(p.audit().Problem), segment), true)
	p.backup(p)
	check(t, p.audit().Problem)
}

// The WAL is all that tells of these limits.
func TestLimitsRaisedAfterTheBackup(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	p := s.initdb("max_connections=10", "max_locks_per_transaction=10", "max_wal_senders=2").startShipping(ship.Config{})
	p.backup(p)
	for i, limit := range []string{"max_prepared_transactions=1", "max_prepared_transactions=2", "max_locks_per_transaction=2000"} {
		p.fill(1100)
		p.stopShipping()
		p.Kill()
		s.configure(p.Data, limit)
		p = s.start(p.Data).startShipping(ship.Config{})
		if i == 2 {
			p.sql("COMMIT PREPARED '0'", "BEGIN; SELECT count(pg_advisory_xact_lock(n)) FROM generate_series(1, 20000) n; PREPARE TRANSACTION 'locks'")
		} else {
			p.sql(fmt.Sprintf("BEGIN; INSERT INTO ledger (entry) VALUES ('%d'); PREPARE TRANSACTION '%[1]d'", i))
		}
	}
	p.shipped()
	r := s.restored()
	equal(t, "prepared transactions", r.sql("SELECT string_agg(gid, ' ' ORDER BY gid) FROM pg_prepared_xacts"), "1 locks")
	r.sql("COMMIT PREPARED '1'")
	equal(t, "ledger", r.ledger(), "01")
}

func TestIncompleteBackupsFail(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	p, disk := s.initdb().startShipping(ship.Config{}), s.mkdir()
	p.sql("CREATE TABLESPACE extra LOCATION '"+disk+"'", "CREATE TABLE there TABLESPACE extra AS SELECT 1", "CHECKPOINT")
	version, _ := filepath.Glob(disk + "/PG_*")
	for _, c := range []struct {
		path, want string
		link       bool
	}{
		{p.Data + "/base/1", "does not copy base/1,", true},
		{p.Data + "/" + p.sql("SELECT pg_relation_filepath('there')"), "does not copy " + p.sql("SELECT pg_relation_filepath('there')"), true},
		{version[0], "no files of tablespace extra", false},
	} {
		moved := s.newPath()
		check(t, os.Rename(c.path, moved))
		if c.link {
			check(t, os.Symlink(moved, c.path))
		}
		if _, err := p.tryBackup(basebackup.Options{}); !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("got %v, want %q", err, c.want)
		}
		_ = os.Remove(c.path)
		check(t, os.Rename(moved, c.path))
	}
	equal(t, "objects of failed backups", len(s.keys("base/")), 0)
}

func TestSettingsFollowTheTarget(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := newSite(t)
	p := s.initdb().startShipping(ship.Config{})
	put := func(value string) {
		p.write("a")
		p.shipped()
		_, err := s.store.PutSettings(t.Context(), 1, p.shipper.Status().Stored, archive.ConfigFiles{"postgresql.auto.conf": []byte("work_mem = " + value + "\n")})
		check(t, err)
	}
	put("1MB")
	put("2MB")
	p.sql("CREATE UNLOGGED TABLE cache AS SELECT 1")
	p.backup(p)
	before := time.Now().Format(time.RFC3339Nano)
	put("3MB")
	s.holdfast(0, "Unlogged tables are empty", "restore", "--to", s.newPath())
	s.holdfast(0, "Backups: none", "backup", "prune", "--keep", "1")
	equal(t, "stored settings after a prune", len(s.keys("holdfast/settings/")), 2)
	equal(t, "latest", s.restored().sql("SHOW work_mem"), "3MB")
	equal(t, "earlier", s.restored("--to-time", before).sql("SHOW work_mem"), "2MB")
}

// Debian's postgres reads its TLS key through the group ssl-cert.
func TestBranchWithDebiansTLSKey(t *testing.T) {
	testenv.SkipUnlessLong(t)
	const key, cert = "/etc/ssl/private/ssl-cert-snakeoil.key", "/etc/ssl/certs/ssl-cert-snakeoil.pem"
	if _, err := os.Stat(key); err != nil || os.Geteuid() != 0 {
		t.Skip("needs root and Debian's ssl-cert package")
	} else if _, err := user.LookupGroup("ssl-cert"); err != nil {
		t.Skip(err)
	}
	s := newSite(t)
	p := s.initdb().startShipping(ship.Config{})
	s.configure(p.Data, "ssl=on", "ssl_cert_file='"+cert+"'", "ssl_key_file='"+key+"'")
	p.backup(p)
	for flag, want := range map[string]string{"--user=postgres": "on", "--user=nobody": "off"} {
		port := strconv.Itoa(testenv.Port(t))
		s.holdfast(0, "running", "branch", "create", "trial", "--port", port, flag)
		equal(t, "ssl with "+flag, s.shellAsRoot("psql -XAt -h /tmp -U postgres -c 'SHOW ssl' -p "+port), want+"\n")
		s.holdfast(0, "Dropped", "branch", "drop", "trial")
	}
}

func (s *site) shellAsRoot(command string) string {
	out, err := exec.CommandContext(s.t.Context(), "/bin/sh", "-c", s.install.BinDir+"/"+command).CombinedOutput()
	if err != nil {
		s.t.Errorf("%v: %s", err, out)
	}
	return string(out)
}

// No listing that shipping, an audit, a copy or a restore needs may pass the deleted tails.
func TestVersionedBucket(t *testing.T) {
	testenv.SkipUnlessLong(t)
	const limit = 25
	s, store := newSite(t), s3test.Start(t).Hosted(t, s3test.Behaviour{ReorderWrites: true})
	s.use(archive.Options{Options: store.Options("pg")})
	p := s.initdb().startShipping(ship.Config{})
	p.backup(p)
	store.Change(func(b *s3test.Behaviour) { b.MaxDeleteMarkers = limit })
	for range 8 {
		for range 10 {
			p.write("a")
			p.shipped()
		}
		p.sql("SELECT pg_switch_wal()")
		p.shipped()
		eventually(t, "the tails are deleted", func() bool { return len(s.keys("holdfast/tail/"+wal.SegmentAt(1, p.lsn()-1, 1<<20).Name())) == 0 })
	}
	if _, err := s.store.Bucket.List(t.Context(), "holdfast/tail/", ""); err == nil {
		t.Fatal("the bucket lists its delete markers without a delay")
	}
	p.stopShipping()
	p.startShipping(ship.Config{}).write("b")
	p.shipped()
	check(t, p.audit().Problem)
	p.backup(p)
	s.holdfast(0, "Copied", "backup", "copy", "--wait", "0", "--to", "file://"+s.mkdir()+"/shop")
	s.holdfast(0, "Backups: 2", "backup", "prune", "--keep", "1")
	s.restores(p.ledger(), "--wait", "0")
}
