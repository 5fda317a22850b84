package archive_test

import (
	"archive/tar"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/archive/ship"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/infra/bucket/buckettest"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// story is an archive with two backups and a failover from timeline 1 to 4. Its
// ledger reads "abcdefg".
type story struct {
	first, second  archive.Backup
	afterA, afterE string   // times
	afterC         xlog.LSN // before the fork, in the fork's segment
	xidB, xidF     string   // F is a prepared transaction
}

func writeStory(s *site) (st story) {
	old := s.initdb("max_prepared_transactions=2").startShipping(ship.Config{})
	st.first = old.backup(old)
	p := old.seedStandby()
	old.write("a")
	st.afterA = old.sql("SELECT clock_timestamp()")
	old.shipped()
	old.stopShipping() // the new primary has to fill in the rest
	old.fill(2200)
	st.xidB = old.write("b")
	old.sql("SELECT pg_create_restore_point('it''s b')", "CHECKPOINT")
	old.write("c")
	st.afterC = old.lsn()
	old.write("d")
	p.catchUp(old)
	old.Kill()
	p.promote(2, 3)

	s.fail(buckettest.OpPut, "00000002.history")
	p.startShipping(ship.Config{}).write("e")
	st.afterE = p.sql("SELECT clock_timestamp()")
	eventually(s.t, "the history upload fails", func() bool { return errors.Is(p.shipper.Status().Err, errOutage) })
	equal(s.t, "timeline of the WAL before its history files", s.catalog().Timeline(), 1)
	s.faults.SetHook(nil)
	p.sql("CHECKPOINT")
	standby := p.seedStandby()
	standby.catchUp(p)
	st.second = standby.backup(p) // of an idle database
	standby.Kill()
	equal(s.t, "the backup's last segment is stored", s.catalog().WAL.HasSegments(st.second.BeginLSN, st.second.EndLSN), true)

	p.fill(2200)
	st.xidF = p.sql("BEGIN; INSERT INTO ledger (entry) VALUES ('f') RETURNING txid_current(); DROP TABLE filler; PREPARE TRANSACTION 'f'")
	p.shipped()
	p.sql("COMMIT PREPARED 'f'")
	p.shipped()
	p.write("g")
	p.shipped()
	eventually(s.t, "replaced tails are deleted", func() bool {
		return len(s.keys("holdfast/tail/")) == len(s.keys("holdfast/tail/"+wal.SegmentAt(4, p.lsn(), 1<<20).Name()))
	})
	p.stopShipping()
	p.Kill()
	return st
}

func TestRestore(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	s := newSite(t)
	st := writeStory(s)
	s.sub("targets", st.testTargets)
	s.sub("invalid targets", st.testInvalidTargets)
	s.sub("another host", testAnotherHost)
	s.sub("destination", testDestination)
	s.sub("failed fetch", testFailedFetch)
	s.sub("damage", st.testDamage)
	s.sub("escaping tar entry", st.testEscape)
	s.sub("stray timeline", testStrayTimeline)
	s.sub("prune", st.testPrune)
	s.sub("copy", testCopy)
}

func TestEveryMajorVersion(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for major := postgres.MinMajor; major <= postgres.MaxMajor; major++ {
		t.Run(strconv.Itoa(major), func(t *testing.T) {
			bin := testenv.PostgresMajor(t, major)
			s := newSiteWith(t, bin, testenv.Memory(t))
			writeStory(s).testTargets(t, s)
			testAnotherHost(t, s)
			testTablespacesAndBranch(t, newSiteWith(t, bin, testenv.Memory(t)))
		})
	}
}

func (st story) testTargets(t *testing.T, s *site) {
	s.restores("abcdefg", "--backup", st.first.ID)
	s.restores("a", "--to-time", st.afterA)
	s.restores("ab", "--to-name", "it's b")
	s.restores("abc", "--to-lsn", st.afterC.String())
	s.restores("abcde", "--before-xid", st.xidF)
	ranges := s.catalog().Ranges()
	equal(t, "ranges", len(ranges), 1)
	if testenv.Long() {
		s.restores("a", "--before-xid", st.xidB)
		s.restores("abcd", "--timeline", "1")
		s.restores("abcde", "--to-time", st.afterE)
		s.restores("abcde", "--to-lsn", st.second.EndLSN.String())
		s.restores("", "--to-time", ranges[0].From.Format(archiveapi.TimeFormat))
		s.restores("abcdefg", "--to-time", ranges[0].To.Format(time.RFC3339Nano))
	}
	s.verify(0, "checksums, pg_verifybackup, replay")
	s.holdfast(0, "  verified 2", "backup", "list")
}

func (st story) testInvalidTargets(_ *testing.T, s *site) {
	s.restoreFails(1, "Restorable: ", "--to-time", "yesterday 12:00")
	s.restoreFails(1, "time zone JST", "--to-time", "2999-01-01 09:00 Asia/Tokyo")
	s.restoreFails(1, "in the future", "--to-time", "2999-01-01")
	s.restoreFails(1, "no commit after", "--to-time", "now")
	s.restoreFails(1, "ends earlier", "--to-lsn", "F/0")
	s.restoreFails(1, "before the end of backup", "--to-lsn", st.afterC.String(), "--backup", st.second.ID)
	s.restoreFails(1, "no restore point", "--to-name", "none")
	s.restoreFails(1, "no commit of that", "--before-xid", "999999")
	s.restoreFails(1, "only one", "--to-name", "x", "--to-lsn", "0/1")
	s.restoreFails(1, "invalid time", "--to-time", "")
	s.restoreFails(1, "backup list", "--backup", "none")
	s.restoreFails(1, "no tablespace", "--tablespace", "none="+s.newPath())
	s.restoreFails(2, "--set", "--set", "shared_preload_libraries=absent")
}

// The printed command must start a copy of a server that had more memory, and other addresses and directories.
func testAnotherHost(t *testing.T, s *site) {
	p, sockets := s.restored(), s.mkdir()
	s.use(archive.Options{Options: bucket.Options{URL: "file://" + s.mkdir()}})
	s.configure(p.Data, "shared_buffers = 4TB", "huge_pages = on", "listen_addresses = '192.0.2.1'", "unix_socket_directories = '"+sockets+", /absent'")
	p.startShipping(ship.Config{}).backup(p)
	p.stopShipping()
	p.Kill()

	dir := s.newPath()
	out := s.holdfast(0, "instead of 4TB", "restore", "--to", dir)
	equal(t, "a note on the address", strings.Contains(out, "listen_addresses is localhost"), true)
	s.run("pg_ctl", "-D", dir, "-l", dir+"/log", "-o", fmt.Sprint("-p ", testenv.Port(t)), "start")
	s.run("pg_ctl", "-D", dir, "-m", "immediate", "stop")
}

func testDestination(t *testing.T, s *site) {
	dir := s.mkdir()
	check(t, os.WriteFile(dir+"/precious", nil, 0o600))
	s.holdfast(4, "is not empty", "restore", "--to", dir)
	check(t, os.Remove(dir+"/precious"))

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	_, err := restore.Run(ctx, s.store, restore.Options{Dir: dir, BinDir: s.install.BinDir, Progress: func(p archiveapi.Progress) {
		if p.Phase == "replaying WAL" {
			cancel()
		}
	}})
	wantError(t, err, context.Canceled)
	check(t, os.Remove(dir))

	for code, limit := range map[int]string{4: "size=8m", 2: "nr_inodes=100"} {
		dir = s.mkdir()
		if unix.Mount("tmpfs", dir, "tmpfs", 0, limit) != nil {
			t.Skip("a full disk needs the right to mount")
		}
		defer func(dir string) { _ = unix.Unmount(dir, unix.MNT_DETACH) }(dir)
		s.holdfast(code, "space", "restore", "--to", dir)
		left, _ := os.ReadDir(dir)
		equal(t, "entries left on a full disk", len(left), 0)
	}
}

// A failed request is neither the end of the archive nor damage.
func testFailedFetch(t *testing.T, s *site) {
	for _, op := range []buckettest.Op{buckettest.OpGet, buckettest.OpList} {
		s.fail(op, "holdfast/tail/")
		o := restore.Options{Dir: s.mkdir(), BinDir: s.install.BinDir}
		_, err := restore.Run(t.Context(), s.store, o)
		wantError(t, err, errOutage)
		_, err = restore.Verify(t.Context(), s.store, restore.VerifyOptions{Options: o})
		wantError(t, err, errOutage)
		check(t, os.Remove(o.Dir))
	}
}

func (st story) testDamage(t *testing.T, s *site) {
	segments, tails := s.keys("wals/000000040"), s.keys("holdfast/tail/")
	base := "base/" + st.second.ID
	for i, key := range []string{
		base + "/data_0001.tar.zst", segments[len(segments)-1], tails[1], base + "/backup.info",
		"wals/00000004.history.gz", "holdfast/backups/" + st.second.ID + "/files.json",
	} {
		intact := buckettest.Get(t, s.faults, key)
		flipped := bytes.Clone(intact)
		flipped[len(flipped)/2] ^= 4
		for j, damaged := range [][]byte{flipped, intact[:len(intact)-1], nil} {
			if !testenv.Long() && i%3 != j {
				continue
			}
			name := key
			buckettest.Put(t, s.faults, key, damaged)
			if damaged == nil {
				check(t, s.faults.Delete(t.Context(), key))
				name = key[:min(len(key), 73)] // a tail's time is lost with it
			}
			s.verify(3, name)
			if strings.HasSuffix(key, ".tar.zst") {
				s.restoreFails(3, name, "--backup", st.second.ID)
				s.restores("abcdefg") // from the first backup
				continue
			}
			if !strings.Contains(key, ".history") {
				s.restoreFails(3, name)
				if i == 1 {
					s.restoreFails(3, "add --to-lsn")
				}
				continue
			}
			s.restores("abcdefg") // the second backup began on that timeline
			s.restoreFails(3, name, "--backup", st.first.ID)
			s.holdfast(3, name, "backup", "prune", "--keep", "1")
		}
		buckettest.Put(t, s.faults, key, intact)
	}
	s.holdfast(0, "FAILED verification", "backup", "list")
	s.verify(0, "match", "--checksums-only")
	equal(t, "needs a backup after the repair", s.catalog().NeedsBackup(), false)

	// Only its checksum shows that the newest segment existed.
	check(t, s.faults.Delete(t.Context(), append(tails, segments[len(segments)-1])...))
	s.restoreFails(3, segments[len(segments)-1])
}

func (st story) testEscape(t *testing.T, s *site) {
	check(t, s.faults.Delete(t.Context(), s.keys("holdfast/backups/")...)) // as barman's, without checksums
	outside := s.mkdir()
	for _, h := range []tar.Header{
		{Name: "../../../" + filepath.Base(outside) + "/x"}, {Name: outside + "/x"},
		{Name: "link", Typeflag: tar.TypeSymlink, Linkname: outside}, {Name: "hard", Typeflag: tar.TypeLink, Linkname: outside + "/x"},
	} {
		u, err := s.store.Upload(t.Context(), st.second.ID, "data.tar", archive.Compression{})
		check(t, err)
		out := tar.NewWriter(u)
		_, err = u.Finish(cmp.Or(out.WriteHeader(&h), out.WriteHeader(&tar.Header{Name: "link/x"}), out.Close()))
		check(t, err)
		s.restoreFails(3, strconv.Quote(h.Name))
	}
	check(t, os.Remove(outside))
}

func testStrayTimeline(t *testing.T, s *site) {
	buckettest.Put(t, s.faults, "wals/00000005.history", []byte("1\t0/100100\tstray\n"))
	equal(t, "timeline beside a stray history file", s.catalog().Timeline(), 4)
	buckettest.Put(t, s.faults, "wals/0000000500000000/000000050000000000000001", nil)
	s.restoreFails(1, "--timeline 4")
	s.holdfast(0, "new timeline 6", "restore", "--to", s.newPath(), "--timeline", "4")
}

func (st story) testPrune(t *testing.T, s *site) {
	before := len(s.keys(""))
	s.holdfast(1, "say what to keep", "backup", "prune")
	s.holdfast(0, "Backups: "+st.first.ID, "backup", "prune", "--keep", "1", "--dry-run")
	equal(t, "objects after a dry run", len(s.keys("")), before)
	s.holdfast(0, "Backups: none", "backup", "prune", "--keep-for", "7d")

	s.holdfast(0, "Pinned", "backup", "pin", st.first.ID)
	s.holdfast(0, "Backups: none", "backup", "prune", "--keep", "1")
	ranges := s.catalog().Ranges()
	equal(t, "ranges with a pinned backup", len(ranges), 2)
	s.verify(0, "match", "--checksums-only")
	s.restoreFails(3, "--to-lsn "+ranges[0].ToLSN.String(), "--backup", st.first.ID)
	s.restores("", "--to-lsn", ranges[0].ToLSN.String())

	s.holdfast(0, "Released", "backup", "pin", "--release", st.first.ID)
	s.holdfast(0, "Backups: "+st.first.ID, "backup", "prune", "--keep", "1")
	equal(t, "segments of timeline 1", len(s.keys("wals/000000010")), 0)
	s.restores("abcdefg")
}

func testCopy(t *testing.T, s *site) {
	second := newSite(t)
	second.fail(buckettest.OpPut, "data_0001")
	_, err := archive.Copy(t.Context(), second.store, s.store, nil)
	wantError(t, err, errOutage)
	equal(t, "backups after an interrupted copy", len(second.catalog().Backups), 0)
	s.holdfast(1, "create or mount the directory", "backup", "copy", "--to", "file:///nonexistent/orders")
	s.holdfast(1, "is the source", "backup", "copy", "--to", s.store.URL())
	s.holdfast(0, "Copied", "backup", "copy", "--to", second.store.URL())
	s.holdfast(0, "Copied 0 objects", "backup", "copy", "--to", second.store.URL())
	data := slices.DeleteFunc(s.keys(""), func(key string) bool { return key == "holdfast/writer.json" }) // a copy has no writer
	equal(t, "objects", fmt.Sprint(second.keys("")), fmt.Sprint(data))
	second.restores("abcdefg")
}

func TestRestoreReadsFoldedWAL(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := newSite(t)
	s.store.SetPageSize(40)
	p := s.initdb().startShipping(ship.Config{})
	p.backup(p)
	var target time.Time
	for i := range 90 {
		p.write("a")
		if i == 19 {
			target = time.Now()
		}
		p.sql("SELECT pg_switch_wal()")
	}
	p.shipped()
	for at, want := range map[time.Time]int{target: 20, {}: 90} {
		r, err := restore.Run(t.Context(), s.store, restore.Options{Dir: s.newPath(), BinDir: s.install.BinDir, Target: archiveapi.Target{Time: at}})
		check(t, err)
		equal(t, "entries", len(s.start(r.Dir).ledger()), want)
	}

	check(t, p.audit().Problem)
	check(t, s.faults.Delete(t.Context(), s.keys("wals/")[30]))
	var repaired []string
	for range 4 {
		repaired = append(repaired, p.audit().Repaired...)
	}
	equal(t, "repairs of an older segment", len(repaired), 1)
	v, err := restore.Verify(t.Context(), s.store, restore.VerifyOptions{ChecksumsOnly: true})
	check(t, err)
	equal(t, "verification", v.OK, true)
}
