package archive_test

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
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

func TestEncryptedArchiveOnS3(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	s, gateway := newSite(t), s3test.Start(t)
	file := func(text string) string {
		name := s.newPath()
		check(t, os.WriteFile(name, []byte(text), 0o600))
		return name
	}
	key, _ := age.GenerateHybridIdentity()
	other, _ := age.GenerateHybridIdentity()
	s.use(archive.Options{Options: gateway.Options("pg"), AgeRecipients: []string{key.Recipient().String()}})
	s.restoreFails(1, "no archive found")
	p := s.initdb().startShipping(ship.Config{Identity: archive.Identity{Owner: "first"}})
	p.shipped() // the backup names no owner, so the shipper must claim the archive first
	p.backup(p)
	if testenv.Long() {
		gateway.Stop()
		eventually(t, "the outage shows while idle", func() bool { return p.shipper.Status().Err != nil })
		s.restoreFails(2, "cannot reach", "--wait", "1s")
		gateway.Resume(t)
	}
	p.write("a")
	p.shipped()
	p.stopShipping()
	for _, name := range s.keys("") {
		if strings.Contains(name, ".gz") && !bytes.HasPrefix(buckettest.Get(t, s.faults, name), []byte("age-encryption.org")) {
			t.Errorf("%s is not encrypted", name)
		}
	}
	s.holdfast(0, "Restorable", "backup", "list")
	s.restoreFails(1, "--age-identity-file")
	s.options.AgeIdentityFile = file(other.String())
	s.verify(1, "no key in the age identity file")
	s.options.AgeIdentityFile = file(key.String())
	s.restores("a")

	id := s.catalog().WAL.Identity
	for _, foreign := range []archive.Identity{{SystemID: 1, SegmentSize: id.SegmentSize}, {SystemID: id.SystemID, SegmentSize: id.SegmentSize, Owner: "copy"}} {
		_, err := s.store.Claim(t.Context(), foreign)
		wantError(t, err, archive.ErrOtherCluster)
	}
	s.use(archive.Options{Options: gateway.Options("pg")})
	_, err := p.tryBackup(basebackup.Options{})
	wantError(t, err, archive.ErrEncrypted)
	s.options.URL = "s3://absent"
	s.restoreFails(1, "bucket does not exist")
	s.options.Options = gateway.Options("pg")
	s.options.CredentialsFile = file("[default]\naws_access_key_id=wrong\naws_secret_access_key=wrong\n")
	s.restoreFails(1, "check the S3 credentials")
}

// barman returns the start of a shell command that runs a barman-cloud tool.
func barman(s *site, gateway *s3test.Server, tool string) string {
	if _, err := exec.LookPath("barman-cloud-restore"); err != nil {
		s.t.Skip("needs barman-cli-cloud")
	}
	env := gateway.Env()
	if s.options.CAFile != "" {
		env = append(env, "AWS_CA_BUNDLE="+s.options.CAFile)
	}
	return fmt.Sprintf("%s barman-cloud-%s --endpoint-url %s %s shop ", strings.Join(env, " "), tool, s.options.Endpoint, s.options.URL)
}

func (s *site) shell(command string) string { s.t.Helper(); return s.run("/bin/sh", "-c", command) }

// recoverWith lets PostgreSQL recover dir by itself.
func (s *site) recoverWith(dir, command string) *server {
	s.configure(dir, "restore_command='"+command+"%f %p'", "archive_mode=off")
	s.shell("touch " + dir + "/recovery.signal")
	r := s.start(dir)
	for r.sql("SELECT pg_is_in_recovery()") == "t" {
		time.Sleep(20 * time.Millisecond)
	}
	return r
}

func TestBarmanRestoresOurArchive(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for name, start := range map[string]func(testing.TB) *s3test.Server{"versitygw": s3test.Start, "garage": s3test.StartGarage} {
		t.Run(name, func(t *testing.T) {
			s, gateway := newSite(t), start(t)
			s.use(archive.Options{Options: gateway.Options("pg")})
			s.gzip = true
			st := writeStory(s)
			if list := s.shell(barman(s, gateway, "backup-list")); !strings.Contains(list, st.second.ID) {
				t.Errorf("barman lists:\n%s", list)
			}
			dir := s.newPath()
			s.shell(barman(s, gateway, "restore") + st.first.ID + " " + dir)
			equal(t, "ledger without the tail", s.recoverWith(dir, barman(s, gateway, "wal-restore")).ledger(), "abcde")
			s.shell(barman(s, gateway, "backup-delete") + "--backup-id " + st.first.ID)
			s.verify(0, "passed")
			s.restores("abcdefg")
		})
	}
}

func TestWeRestoreBarmansArchive(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s, gateway := newSite(t), s3test.Start(t)
	s.use(archive.Options{Options: gateway.Options("pg")})
	push := barman(s, gateway, "wal-archive --bzip2")
	p := s.initdb("archive_mode=on", "archive_command='"+push+"%p'")
	p.sql("CREATE TABLESPACE extra LOCATION '"+s.mkdir()+"'", "ALTER TABLE ledger SET TABLESPACE extra")
	s.shell(barman(s, gateway, "backup --gzip --immediate-checkpoint --max-archive-size 10MB -U postgres -h "+p.Socket))
	p.write("a")
	afterA := p.sql("SELECT clock_timestamp()")
	p.write("b")
	last := p.sql("SELECT pg_walfile_name(pg_switch_wal())")
	eventually(t, "barman archives", func() bool { return len(s.keys("wals/"+last[:16]+"/"+last)) > 0 })
	p.write("c")
	s.shell(fmt.Sprintf("cd %s && cp %s/pg_wal/%s %[3]s.partial && %s %[3]s.partial", s.mkdir(), p.Data, wal.SegmentAt(1, p.lsn(), 1<<20).Name(), push))
	s.restores("abc")
	s.restores("a", "--to-time", afterA)
	s.verify(0, "no manifest")

	_, err := s.otherCluster().tryBackup(basebackup.Options{})
	wantError(t, err, archive.ErrOtherCluster)

	// holdfast continues the archive, and barman reads its tablespaces.
	p.sql("ALTER SYSTEM SET archive_command = 'true'", "SELECT pg_reload_conf()")
	unreadable := p.startShipping(ship.Config{}).backup(p)
	if out, err := s.shellCommand(barman(s, gateway, "restore --tablespace extra:"+s.newPath()) + unreadable.ID + " " + s.newPath()).CombinedOutput(); err == nil {
		t.Errorf("barman reported success for a backup with zstd:\n%s", out)
	}
	s.gzip = true
	b := p.backup(p)
	s.verify(0, "passed")
	dir := s.newPath()
	s.shell(barman(s, gateway, "restore --tablespace extra:"+s.newPath()) + b.ID + " " + dir)
	equal(t, "ledger", s.recoverWith(dir, barman(s, gateway, "wal-restore")).ledger(), "abc")
}
