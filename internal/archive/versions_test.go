package archive_test

import (
	"net/http"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/ship"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestMessagesAboutOldVersions(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	s, store := newSite(t), s3test.StartVersioned(t).Hosted(t, s3test.Behaviour{})
	s.use(archive.Options{Options: store.Options("pg")})
	s.holdfast(1, "check the URL", "backup", "list")
	p := s.initdb().startShipping(ship.Config{})
	p.backup(p)
	p.backup(p)
	p.stopShipping()
	prune := []string{"backup", "prune", "--keep", "1", "--dry-run"}
	s.holdfast(0, "as deleted. The bucket keeps old versions", prune...)
	s.holdfast(0, `"bucket_versioning": "on"`, append(prune, "--json")...)

	narrowKey := func(r *http.Request) bool { return r.URL.Query().Has("versioning") || r.URL.Query().Has("versions") }
	store.Change(func(b *s3test.Behaviour) { b.Refuse = narrowKey })
	s.holdfast(0, "If the bucket keeps old versions", prune...)
	check(t, s.store.Bucket.Delete(t.Context(), s.keys("")...))
	s.holdfast(1, "a bucket with versions may still have them", "backup", "list")

	store.Change(func(b *s3test.Behaviour) { b.Refuse = nil })
	const found = "the bucket has old versions"
	s.holdfast(1, found, "backup", "list")
	s.holdfast(1, found, "backup", "copy", "--to", "file://"+s.mkdir()+"/shop")
	s.restoreFails(1, found)
	s.verify(1, found)
}

func TestEmptiedBucketOnCeph(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := newSite(t)
	s.use(archive.Options{Options: s3test.StartCeph(t).Options("pg")})
	p := s.initdb().startShipping(ship.Config{})
	p.write("a")
	p.backup(p)
	p.write("b")
	p.shipped()
	p.stopShipping()
	keys := s.keys("")
	slices.Reverse(keys) // the newest WAL goes first, so it is gone at the time that the error names
	check(t, s.store.Bucket.Delete(t.Context(), keys[:len(keys)/2]...))
	check(t, s.store.Bucket.Delete(t.Context(), keys...))

	unwrapped, err := archive.Open(t.Context(), s.options, "shop")
	check(t, err)
	_, err = unwrapped.Load(t.Context(), 0)
	wantError(t, err, archive.ErrNoArchive)
	asOf := strings.Fields(regexp.MustCompile(`--as-of \S+Z`).FindString(err.Error()))
	s.holdfast(0, "Restorable:", append([]string{"backup", "list"}, asOf...)...)
	s.restores("ab", asOf...)
	s.restoreFails(1, "no archive found", "--as-of", "1 day ago")
	equal(t, "keys after reading the past", len(s.keys("")), 0)

	for range 2 {
		s.holdfast(0, "has a backup and its WAL", append([]string{"backup", "copy", "--to", s.options.URL + "/shop"}, asOf...)...)
	}
	s.verify(0, "passed")
	s.restores("ab")
	s.holdfast(1, "is the source", "backup", "copy", "--to", s.options.URL+"/shop")
}

func TestChainOnCeph(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s, ceph := newSite(t), s3test.StartCeph(t)
	s.use(archive.Options{Options: ceph.Options("pg")})
	s.holdfast(1, "check the URL", "backup", "list")
	c := writeChain(s)
	s.restores("abc")
	p := c.primary
	full := p.backup(p)
	p.write("d")
	p.increment(p, full)
	p.write("e")
	p.shipped()
	check(t, p.audit().Problem)
	p.stopShipping()
	s.holdfast(0, "as deleted. The bucket keeps old versions", "backup", "prune", "--keep", "1")
	equal(t, "backups after the prune", len(s.catalog().Backups), 2)
	s.restores("abcde")

	// The printed command brings back what was there, and nothing that was pruned.
	if _, err := exec.LookPath("rclone"); err != nil {
		testenv.SkipMissing(t, "rclone", "`make deps-long` installs it")
	}
	keys, before := s.keys(""), time.Now().Add(time.Second).Truncate(time.Second)
	time.Sleep(time.Until(before.Add(time.Second))) // the advice takes whole seconds
	check(t, s.store.Bucket.Delete(t.Context(), keys...))
	unwrapped, err := archive.Open(t.Context(), s.options, "shop")
	check(t, err)
	_, err = unwrapped.Load(t.Context(), 0)
	wantError(t, err, archive.ErrNoArchive)
	s.restores("abcde", "--as-of", before.UTC().Format(time.RFC3339))
	advice := bucket.UndeleteAdvice(unwrapped.Bucket) // as `holdfast sqlite` prints it
	_, command, found := strings.Cut(advice, ":\n")
	if !found {
		t.Fatalf("no command in: %s", advice)
	}
	command = strings.Replace(command, "TIME", before.UTC().Format(time.RFC3339), 1)
	undelete := exec.CommandContext(t.Context(), "/bin/sh", "-c", command)
	undelete.Env = append(ceph.Env(), "HOME="+t.TempDir())
	if out, err := undelete.CombinedOutput(); err != nil {
		t.Fatalf("%s: %v\n%s", advice, err, out)
	}
	equal(t, "keys after the advice", strings.Join(s.keys(""), "\n"), strings.Join(keys, "\n"))
	s.verify(0, "passed")
	s.restores("abcde")
}

// What an agent does again and again passes nothing that was deleted long ago.
func TestRoutineListingsSkipDeletedKeys(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	const aged = 100_000
	ctx, s, store := t.Context(), newSite(t), s3test.Start(t).Hosted(t, s3test.Behaviour{EntryCost: time.Nanosecond})
	dst, err := archive.Open(ctx, archive.Options{Options: store.Options("copy")}, "shop")
	check(t, err)
	s.use(archive.Options{Options: store.Options("pg")})
	s.store.Bucket = s.faults.Bucket // which can tell that it has versions
	p := s.initdb()
	for p.lsn() < 32<<20 {
		p.write("a")
		p.sql("SELECT pg_switch_wal()")
	}
	p.removeWAL(wal.SegmentAt(1, 30<<20, 1<<20).Name())
	p.startShipping(ship.Config{}).backup(p)

	var tracker archive.Tracker
	var mirror archive.Mirror
	routines := map[string]func() error{
		"audit":    func() error { return p.audit().Problem },
		"schedule": func() error { _, err := tracker.Load(ctx, s.store); return err },
		"copy":     func() error { _, err := mirror.Update(ctx, dst, s.store, archive.Contained); return err },
		"standby": func() error {
			_, err := s.store.Reaches(ctx, archive.Identity{SegmentSize: 1 << 20}, xlog.History{{Timeline: 1}}, p.lsn())
			return err
		},
		"new primary": func() error {
			p.stopShipping()
			p.startShipping(ship.Config{}).write("b")
			p.shipped()
			tails := "holdfast/tail/" + p.sql("SELECT pg_walfile_name(pg_switch_wal())")
			eventually(t, "the tails are deleted", func() bool { return len(s.keys(tails)) == 0 })
			return nil
		},
	}
	for range 2 { // the first listings are complete, and the copy's first is empty
		check(t, routines["schedule"]())
		check(t, routines["copy"]())
	}
	const old = "000000010000000000000001"
	for _, key := range []string{
		"wals/" + old[:16] + "/" + old, "holdfast/checksums/" + old[:16] + "/" + old, "holdfast/tail/" + old,
		"base/20200101T000000/data.tar", "holdfast/backups/20200101T000000/done", "holdfast/writer.json", "holdfast/pruned.json",
	} {
		store.Age("pg/shop/"+key, aged)
		store.Age("copy/shop/"+key, aged)
	}
	for name, run := range routines {
		store.Costliest()
		check(t, run())
		if l := store.Costliest(); l.Passed >= aged {
			t.Errorf("%s: %+v", name, l)
		}
	}
}
