package backup

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// newCatchUpCluster has the smallest slot cap, and a table that churn changes.
func newCatchUpCluster(t *testing.T, archived bool, initFlags ...string) fixture {
	c := newCluster(t, clustertest.Options{InitFlags: initFlags})
	c.capSlots("64MB")
	if archived {
		c.add("archive", "url: file://"+filepath.Join(c.Dir, "archive"))
	}
	c.Bootstrap()
	c.Primary().Exec("postgres", "CREATE EXTENSION amcheck", "CREATE TABLE public.items (id int PRIMARY KEY, v text)", "CREATE INDEX ON public.items (v)",
		"INSERT INTO public.items SELECT n, md5(n::text) FROM generate_series(1, 5000) n")
	if archived {
		c.awaitBackupAfter("")
	}
	return c
}

// churn changes rows in each of n segments.
func (c fixture) churn(n int) {
	c.Primary().Exec("postgres", slices.Repeat([]string{"UPDATE public.items SET v = md5(v) WHERE random() < 0.1", "SELECT pg_switch_wal()"}, n)...)
}

// removeWAL has the primary remove the segment that holds lsn.
func (c fixture) removeWAL(lsn string) {
	c.t.Helper()
	c.Eventually("the removal of "+lsn, func() error {
		if c.Primary().Exec("postgres", "SELECT pg_logical_emit_message(true, 'test', '')", "CHECKPOINT",
			"SELECT count(*) FROM pg_ls_waldir() WHERE length(name) = 24 AND substr(name, 9) <= substr(pg_walfile_name('"+lsn+"'), 9)") != "0" {
			return errors.New("the primary still has it")
		}
		return nil
	})
}

func (c fixture) walEnd() string {
	return c.Primary().Exec("postgres", "SELECT pg_current_wal_flush_lsn()")
}

func (c fixture) incarnation(n *clustertest.Node) string {
	text, err := os.ReadFile(filepath.Join(n.DataDir(), "holdfast.incarnation"))
	c.must(err)
	return string(text)
}

func (c fixture) awaitLog(n *clustertest.Node, text string) {
	c.t.Helper()
	c.Eventually(fmt.Sprintf("%q in the log of %s", text, n.Name), func() error {
		if !strings.Contains(c.log(n), text) {
			return errors.New("it is not there")
		}
		return nil
	})
}

// promoteAndCheck makes n the primary, and checks its rows and indexes, and that it was not cloned.
func (c fixture) promoteAndCheck(n *clustertest.Node, incarnation string) {
	c.t.Helper()
	const digest = "SELECT count(*) || ' ' || md5(string_agg(id || v, '' ORDER BY id)) FROM public.items"
	c.AwaitHealthy()
	want := c.Primary().Exec("postgres", digest)
	n.MustRun("switchover", n.Name)
	if got := n.Exec("postgres", digest); got != want || c.Primary() != n {
		c.t.Errorf("%s has the rows %s, want %s; the primary is %s", n.Name, got, want, c.Primary().Name)
	}
	if c.incarnation(n) != incarnation {
		c.t.Errorf("%s was cloned", n.Name)
	}
	n.Exec("postgres", "SELECT bt_index_parent_check(indexrelid, true) FROM pg_index WHERE indrelid = 'public.items'::regclass")
	amcheck := exec.CommandContext(c.t.Context(), filepath.Join(c.BinDir, "pg_amcheck"), "--heapallindexed", n.SuperuserDSN("postgres"))
	if out, err := amcheck.CombinedOutput(); err != nil && !errors.Is(err, os.ErrNotExist) { // PostgreSQL 13 has only the function
		c.t.Errorf("pg_amcheck: %v\n%s", err, out)
	}
	c.Eventually("the removal of the spool", func() error {
		if _, err := os.Stat(n.DataDir() + ".holdfast-wal"); err == nil {
			return errors.New("it is still there")
		}
		return nil
	})
}

// A standby misses more WAL than slot_cap and a switchover, and its host dies during the catch-up.
func TestCatchUpFromArchive(t *testing.T) {
	c := newCatchUpCluster(t, true, clustertest.Patient.InitFlags...)
	away, other := c.Standbys()[0], c.Standbys()[1]
	incarnation := c.incarnation(away)
	away.Kill()
	c.Await("one synchronous standby", func(s api.Status) bool { return slices.Equal(s.S, []string{other.Name}) })
	c.churn(2)
	other.MustRun("switchover", other.Name)
	c.churn(4)
	missed := c.walEnd()
	c.churn(6)
	c.awaitArchived()
	c.removeWAL(missed)

	away.Start()
	c.awaitLog(away, "catching up from the archive")
	away.Kill()
	away.Start()
	c.promoteAndCheck(away, incarnation)
}

// The standby's host dies at each step of a catch-up, and then the primary's dies during one.
func TestCatchUpInterruptedAtEveryStep(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newCatchUpCluster(t, true)
	away := c.Standbys()[0]
	incarnation := c.incarnation(away)
	var missed []string // the segments that only the archive has
	miss := func() {
		c.AwaitHealthy()
		away.Kill()
		c.churn(2)
		missed = nil
		for range 8 {
			missed = append(missed, c.Primary().Exec("postgres", "SELECT pg_walfile_name(pg_current_wal_insert_lsn())"))
			c.churn(1)
		}
		last := c.walEnd()
		c.churn(6)
		c.awaitArchived()
		c.removeWAL(last)
	}
	// reach waits until the segment is spooled, or has gone on to pg_wal.
	reach := func(segment string, spooled bool) {
		c.t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		c.must(wait.Until(ctx, time.Millisecond, func() bool {
			inSpool, _ := filepath.Glob(filepath.Join(away.DataDir()+".holdfast-wal", "*", segment))
			later, _ := filepath.Glob(filepath.Join(away.DataDir(), "pg_wal", "archive_status", "*.done"))
			return spooled && len(inSpool) > 0 || slices.ContainsFunc(later, func(f string) bool { return filepath.Base(f) >= segment })
		}))
	}

	miss()
	for _, step := range []struct {
		segment int
		spooled bool
	}{{0, true}, {0, false}, {4, true}, {4, false}, {7, true}, {7, false}} {
		away.Start()
		reach(missed[step.segment], step.spooled)
		away.Kill()
	}
	away.Start()

	miss()
	old := c.Primary()
	away.Start()
	reach(missed[0], true)
	old.Kill()
	c.Await("another primary", func(s api.Status) bool { return s.Open && s.Primary != old.Name })
	old.Start()
	c.promoteAndCheck(away, incarnation)
}

// A former primary is rewound, and the WAL after the fork is only in the archive.
func TestCatchUpAfterRewind(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newCatchUpCluster(t, true)
	old := c.Primary()
	incarnation := c.incarnation(old)
	for _, n := range c.Standbys() {
		n.Kill()
	}
	old.Exec("postgres", "SET synchronous_commit = local", "UPDATE public.items SET v = 'diverged'")
	old.Kill()
	for _, n := range c.Nodes {
		if n != old {
			n.Start()
		}
	}
	c.churn(4)
	missed := c.walEnd()
	c.churn(20)
	c.awaitArchived()
	c.removeWAL(missed)
	old.Start()
	c.promoteAndCheck(old, incarnation)
	c.wantText(c.log(old), "catching up from the archive")
}

// An archive that lacks a segment, or has another one under its name, leads to a clone.
func TestCatchUpFallsBackToClone(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newCatchUpCluster(t, true)
	for _, damage := range []func(files []string) error{
		func(files []string) error { return os.Remove(files[1]) },
		func(files []string) error { return errors.Join(os.Remove(files[1]), os.Link(files[0], files[1])) },
	} {
		c.AwaitHealthy()
		away := c.Standbys()[0]
		incarnation := c.incarnation(away)
		away.Kill()
		c.churn(4)
		missed := c.walEnd()
		c.churn(8)
		c.awaitArchived()
		c.removeWAL(missed)
		files, err := filepath.Glob(filepath.Join(c.Dir, "archive", clustertest.Name, "wals", "*", "*.gz"))
		c.must(err)
		c.must(damage(files[len(files)-11:]))
		away.Start()
		c.awaitLog(away, "the archive cannot supply it")
		c.AwaitHealthy()
		if c.incarnation(away) == incarnation {
			t.Fatal("the standby was not cloned")
		}
		c.promoteAndCheck(away, c.incarnation(away))
	}
}

// The primary cannot confirm its archive, so waiting for that is no progress.
func TestCatchUpSaysWhyItWaits(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newCatchUpCluster(t, true)
	away, dir := c.Standbys()[0], filepath.Join(c.Dir, "archive")
	away.Kill()
	c.must(errors.Join(os.Rename(dir, dir+".away"), os.WriteFile(dir, nil, 0o644)))
	c.churn(4)
	missed := c.walEnd()
	c.churn(8)
	c.removeWAL(missed)
	away.Start()
	c.Await("the reason in the status", func(s api.Status) bool {
		return slices.ContainsFunc(s.Waiting, func(text string) bool {
			return strings.HasPrefix(text, away.Name+" cannot get the WAL that it lacks") && strings.Contains(text, "has removed segment")
		})
	})
	c.must(errors.Join(os.Remove(dir), os.Rename(dir+".away", dir)))
	c.AwaitHealthy()
	c.promoteAndCheck(away, c.incarnation(away))
}

// Only a download shows a segment whose size and time are unchanged to be corrupt.
func TestCatchUpReportsCorruptSegment(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newCatchUpCluster(t, true)
	first := c.awaitBackupAfter("").Archive.LastBackupID
	away := c.Standbys()[0]
	away.Kill()
	c.churn(4)
	missed := c.walEnd()
	c.churn(8)
	c.awaitArchived()
	c.removeWAL(missed)
	files, err := filepath.Glob(filepath.Join(c.Dir, "archive", clustertest.Name, "wals", "*", "*.gz"))
	c.must(err)
	file := files[len(files)-10]
	info, err := os.Stat(file)
	c.must(err)
	data, err := os.ReadFile(file)
	c.must(err)
	data[len(data)/2] ^= 0xff
	c.must(errors.Join(os.WriteFile(file+"~", data, 0o644), os.Chtimes(file+"~", info.ModTime(), info.ModTime()), os.Rename(file+"~", file)))

	away.Start()
	c.Await("the damage in the status", func(s api.Status) bool {
		return s.Archive.LastLoss != nil && strings.Contains(s.Archive.LastLoss.Text, filepath.Base(file))
	})
	c.awaitBackupAfter(first)
	c.AwaitHealthy()
	c.awaitArchived()
	c.must(c.restoreElsewhere([]string{"--from", "file://" + filepath.Join(c.Dir, "archive", clustertest.Name)}))
	c.promoteAndCheck(away, c.incarnation(away))
}

// Postgres starts no walreceiver while it has WAL to replay. There is no archive to fall back on.
func TestSlowReplayKeepsSlot(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newCatchUpCluster(t, false)
	primary, slow := c.Primary(), c.Standbys()[0]
	incarnation := c.incarnation(slow)
	slow.Exec("postgres", "SELECT pg_wal_replay_pause()")
	c.churn(2)
	c.awaitTrue(slow, "SELECT pg_last_wal_receive_lsn() >= '"+c.walEnd()+"'")
	receiver, err := strconv.Atoi(slow.Exec("postgres", "SELECT pid FROM pg_stat_wal_receiver"))
	c.must(err)
	c.must(syscall.Kill(receiver, syscall.SIGTERM))
	c.Await("one synchronous standby", func(s api.Status) bool { return len(s.S) == 1 })
	missed := c.walEnd()
	for i := range 10 {
		c.churn(2)
		c.awaitTrue(primary, "SELECT bool_and(pg_current_wal_lsn() - restart_lsn < 64 << 20) FROM pg_replication_slots")
		primary.Exec("postgres", "CHECKPOINT")
		if i == 5 {
			slow.StopAgent()
			slow.Start()
		}
	}
	c.removeWAL(missed)
	s := c.Await("progress in the status", func(s api.Status) bool {
		return slices.ContainsFunc(s.Members, func(m api.Member) bool { return m.CatchUp != nil && m.CatchUp.Total > 300<<20 })
	})
	if slices.Contains(s.S, slow.Name) {
		t.Errorf("%s counts as synchronous without streaming", slow.Name)
	}
	c.wantText(primary.MustRun("status"), slow.Name+" is replaying WAL before it streams")
	slow.Exec("postgres", "SELECT pg_wal_replay_resume()")
	c.promoteAndCheck(slow, incarnation)
}

// The bucket holds a seed up while the primary writes more than slot_cap.
func TestSeedKeepsSlot(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s3 := s3test.Start(t)
	target, _ := url.Parse(s3.Endpoint)
	seeding, release := make(chan struct{}), make(chan struct{})
	began := sync.OnceFunc(func() { close(seeding) })
	proxy := httptest.NewServer(&httputil.ReverseProxy{Rewrite: func(r *httputil.ProxyRequest) {
		r.Out.URL.Scheme, r.Out.URL.Host = target.Scheme, target.Host
		if r.In.Method == http.MethodGet && strings.Contains(r.In.URL.Path, "data.tar") {
			began()
			select {
			case <-release:
			case <-r.In.Context().Done():
			}
		}
	}})
	t.Cleanup(proxy.Close)
	c := newCatchUpCluster(t, false, s3Flags(s3, proxy.URL)...)
	c.awaitBackupAfter("")
	primary, d := c.Primary(), c.AddNode("d")
	c.StartJoin("d")
	c.Await("the seed", func(api.Status) bool {
		select {
		case <-seeding:
			return true
		default:
			return false
		}
	})
	missed := c.walEnd()
	for range 4 {
		c.churn(2)
		c.awaitTrue(primary, "SELECT pg_current_wal_lsn() - restart_lsn < 64 << 20 FROM pg_replication_slots WHERE slot_name ~ '^d_'")
	}
	c.removeWAL(missed)
	close(release)
	c.awaitLog(d, "seeded the data directory")
	c.Await("the new directory", func(s api.Status) bool {
		return slices.ContainsFunc(s.Members, func(m api.Member) bool { return m.Node == d.Name && m.LSN != "" })
	})
	incarnation := c.incarnation(d)
	c.AwaitMembers("a", "b", "c", "d")
	c.promoteAndCheck(d, incarnation)
}

// The first scan of much WAL takes longer than a poll waits.
func TestSeedWithMuchWALIsKept(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s3 := s3test.Start(t)
	c := newCatchUpCluster(t, false, s3Flags(s3, s3.Endpoint)...)
	c.awaitBackupAfter("")
	for range 7 {
		c.churn(2)
		c.awaitTrue(c.Primary(), "SELECT pg_current_wal_lsn() - restart_lsn < 32 << 20 FROM pg_replication_slots WHERE slot_name = 'holdfast_archive'")
	}
	d := c.AddNode("d")
	c.StartJoin("d")
	c.awaitLog(d, "seeded the data directory")
	c.AwaitMembers("a", "b", "c", "d")
	if n := strings.Count(c.log(d), "clone the data directory"); n != 1 {
		t.Errorf("the new member was cloned %d times", n)
	}
}
