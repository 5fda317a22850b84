package backup

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"filippo.io/age"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const allowUnreplayed = "--allow-unreplayed-archive"

var (
	forcedFailover = []string{"failover", "--allow-data-loss", "--yes"}
	recovery       = []string{"cluster", "recover", "--yes"}
)

// lonely is a cluster in mode preferred whose primary commits without standbys.
type lonely struct {
	fixture
	fenced, rebooted *clustertest.Node
	archive          string // the directory, unless it is in a bucket
}

// newLonely calls configure before the bootstrap. Without InitFlags, the archive is a directory.
func newLonely(t *testing.T, o clustertest.Options, configure ...func(fixture)) *lonely {
	c := &lonely{fixture: newCluster(t, o)}
	if !slices.Contains(o.InitFlags, "--archive") {
		c.archive = filepath.Join(c.Dir, "archive")
		c.add("archive", "url: file://"+c.archive)
	}
	c.add("timing", "degrade: 1s")
	for _, f := range configure {
		f(c.fixture)
	}
	c.Bootstrap()
	c.Primary().MustRun("cluster", "set", "--mode", "preferred")
	c.Primary().Exec(clustertest.AppUser, "CREATE TABLE public.commits (n int)")
	c.awaitBackupAfter("")
	c.fenced, c.rebooted = c.Standbys()[0], c.Standbys()[1]
	c.awaitTrue(c.rebooted, "SELECT pg_last_wal_replay_lsn() >= '"+c.walEnd()+"'")
	c.rebooted.Kill()
	return c
}

// fence leaves the primary without standbys.
func (c *lonely) fence() {
	c.Primary().MustRun("fence", c.fenced.Name, "--yes")
	c.Await("asynchronous commits", func(s api.Status) bool { return s.Open && len(s.S) == 0 })
}

func (c *lonely) commit(n int) {
	c.Primary().Exec(clustertest.AppUser, slices.Repeat([]string{"INSERT INTO public.commits VALUES (1)"}, n)...)
}

// losePrimary returns where its commits end, once the archive has them and the standby is back.
func (c *lonely) losePrimary(others ...*clustertest.Node) wal.LSN {
	end, err := wal.ParseLSN(c.walEnd())
	c.must(err)
	c.awaitArchived()
	c.kill(append(others, c.Primary())...)
	c.bootStandby(len(others) == 0)
	return end
}

func (c *lonely) bootStandby(hasMajority bool) {
	c.boot(c.rebooted)
	c.Eventually("the standby to wait for the primary", func() error {
		s, err := c.rebooted.Status()
		leader := slices.ContainsFunc(s.Members, func(m api.Member) bool { return m.Leads })
		replays := slices.ContainsFunc(s.Members, func(m api.Member) bool { return m.Node == c.rebooted.Name && m.Replayed != "" })
		if err == nil && hasMajority && (!leader || !replays || !s.Known) {
			err = fmt.Errorf("status %+v", s)
		}
		return err
	})
}

var shownLSN = regexp.MustCompile(`Everything written after (\S+) on timeline`)

// promote runs a command that must keep so many commits, and everything up to the LSN that it shows.
func (c *lonely) promote(command []string, commits int, flags ...string) (shown wal.LSN) {
	c.t.Helper()
	r := c.rebooted.Run(slices.Concat(command, flags)...)
	c.t.Log(r)
	match := shownLSN.FindStringSubmatch(r.String())
	if r.Code != 0 || match == nil {
		c.t.Fatal("no promotion")
	}
	if got := c.rebooted.Exec(clustertest.AppUser, "SELECT count(*) FROM public.commits"); got != fmt.Sprint(commits) {
		c.t.Fatalf("%s commits were kept, want %d", got, commits)
	}
	s, err := c.rebooted.Status()
	c.must(err)
	text, err := os.ReadFile(filepath.Join(c.rebooted.DataDir(), "pg_wal", fmt.Sprintf("%08X.history", s.Timeline)))
	c.must(err)
	lines := strings.Split(strings.TrimSpace(string(text)), "\n")
	if fork := strings.Fields(lines[len(lines)-1])[1]; fork != match[1] && len(flags) == 0 {
		c.t.Errorf("the command showed %s, and the timeline began at %s", match[1], fork)
	}
	shown, err = wal.ParseLSN(match[1])
	c.must(err)
	return shown
}

// wantRefusal checks that a command asks for the separate consent in time.
func (c *lonely) wantRefusal(command []string, why string) {
	c.t.Helper()
	began := time.Now()
	r := c.rebooted.Run(command...)
	c.t.Log(r)
	c.wantText(r.String(), "exit code 4", why, allowUnreplayed)
	if took := time.Since(began); took > 30*time.Second {
		c.t.Errorf("the refusal took %s", took)
	}
}

// The 50 commits are only in a tail of the archive.
func TestForcedFailoverReplaysTheArchive(t *testing.T) {
	c := newLonely(t, clustertest.Patient)
	c.fence()
	c.commit(50)
	end := c.losePrimary()
	if shown := c.promote(forcedFailover, 50); shown < end {
		t.Errorf("the command showed %s, before the last commit at %s", shown, end)
	}

	incarnation := c.fenced.Incarnation()
	c.rebooted.MustRun("unfence", c.fenced.Name)
	c.commit(1)
	c.Await("a synchronous standby", func(s api.Status) bool { return slices.Contains(s.S, c.fenced.Name) })
	c.awaitArchived()
	if c.fenced.Incarnation() != incarnation {
		t.Errorf("%s was cloned", c.fenced.Name)
	}
	if status := c.rebooted.MustRun("status"); strings.Contains(status, "commits-lost") || strings.Contains(status, "archive-diverged") {
		t.Error(status)
	}
}

// Both commands, after the standby has missed a switchover and more WAL than the slots keep.
func TestReplayOfALaterTimeline(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for _, command := range [][]string{forcedFailover, recovery} {
		t.Run(command[0], func(t *testing.T) {
			c := newLonely(t, clustertest.Options{}, func(c fixture) { c.capSlots("64MB") })
			c.commit(10)
			c.Await("one synchronous standby", func(s api.Status) bool { return slices.Equal(s.S, []string{c.fenced.Name}) })
			first := c.Primary()
			first.MustRun("switchover", c.fenced.Name, "--yes")
			c.fenced = first
			c.commit(20)
			c.fence()
			c.fillSegments(12)
			c.Primary().Exec("postgres", "SELECT pg_logical_emit_message(true, 'test', repeat('x', 40000000))")
			c.commit(20)
			if command[0] == "failover" {
				c.losePrimary()
			} else {
				c.losePrimary(c.fenced)
			}
			c.promote(command, 50)
			c.commit(1)
			c.awaitArchived()
			if status := c.rebooted.MustRun("status"); strings.Contains(status, "commits-lost") {
				t.Error(status)
			}
		})
	}
}

// The standby's host dies during the replay, and the command is run again.
func TestReplayIsInterrupted(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for _, command := range [][]string{forcedFailover, recovery} {
		t.Run(command[0], func(t *testing.T) {
			c := newLonely(t, clustertest.Options{})
			c.fence()
			c.commit(25)
			c.fillSegments(2)
			midway := c.Primary().Exec("postgres", "SELECT pg_walfile_name(pg_logical_emit_message(true, 'test', ''))")
			c.fillSegments(40)
			c.commit(25)
			hasMajority := command[0] == "failover"
			if hasMajority {
				c.losePrimary()
			} else {
				c.losePrimary(c.fenced)
			}
			ended := make(chan struct{})
			go func() { defer close(ended); c.rebooted.Run(command...) }()
			c.Eventually("a part of the archive in pg_wal", func() error {
				_, err := os.Stat(filepath.Join(c.rebooted.DataDir(), "pg_wal", "archive_status", midway+".done"))
				return err
			})
			c.kill(c.rebooted)
			<-ended
			c.boot(c.rebooted)
			c.Eventually("an estimate", func() error {
				if r := c.rebooted.Run(command[:2]...); !shownLSN.MatchString(r.String()) {
					return fmt.Errorf("%s", r)
				}
				return nil
			})
			c.promote(command, 50)
		})
	}
}

// The standby has the WAL from before a rollback's target, and the archive has both histories.
func TestReplaySkipsWhatARollbackGaveUp(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newLonely(t, clustertest.Options{})
	c.commit(30)
	target := "--before-xid=" + c.Primary().Exec(clustertest.AppUser, "INSERT INTO public.commits SELECT generate_series(1, 1000) RETURNING xmin::text")
	c.fillSegments(2)
	c.awaitArchived()
	c.Await("one synchronous standby", func(s api.Status) bool { return slices.Equal(s.S, []string{c.fenced.Name}) })
	c.Primary().MustRun("cluster", "rollback", target, "--yes")
	c.commit(20)
	c.losePrimary(c.Nodes[slices.IndexFunc(c.Nodes, func(n *clustertest.Node) bool { return n != c.rebooted && n != c.Primary() })])
	c.promote(recovery, 50)
}

// The survivor was the primary, and crashed without WAL of its own.
func TestFormerPrimaryReplaysItsSuccessor(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newLonely(t, clustertest.Options{})
	c.boot(c.rebooted)
	c.AwaitHealthy()
	c.commit(10)
	former, others := c.Primary(), c.Standbys()
	former.SignalAgent(syscall.SIGSTOP) // it writes no more probes
	former.Exec("postgres", "SELECT pg_logical_emit_message(true, 'test', '')")
	former.Kill()
	c.commit(40)
	c.rebooted = former
	c.losePrimary(slices.DeleteFunc(others, func(n *clustertest.Node) bool { return n == c.Primary() })...)
	c.promote(recovery, 50)
}

func TestUnreplayedArchiveNeedsConsent(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Run("the bucket does not answer", func(t *testing.T) {
		server := s3test.Start(t)
		s3 := server.Hosted(t, s3test.Behaviour{})
		c := newLonely(t, clustertest.Options{InitFlags: s3Flags(server, s3.Options("pg").Endpoint)})
		c.fence()
		c.commit(50)
		c.losePrimary()
		s3.Change(func(b *s3test.Behaviour) { b.Down = true })
		c.wantRefusal(forcedFailover, "list s3://")
		s3.Change(func(b *s3test.Behaviour) { b.Down, b.Stalled = false, true })
		defer s3.Change(func(b *s3test.Behaviour) { b.Stalled = false })
		c.wantRefusal(forcedFailover, "list s3://")
		c.kill(c.fenced)
		c.Eventually("the loss of the majority", func() error {
			if s, err := c.rebooted.Status(); err != nil || s.Majority() {
				return fmt.Errorf("status %+v: %v", s, err)
			}
			return nil
		})
		c.wantRefusal(recovery, "list s3://")
		c.promote(recovery, 0, allowUnreplayed)
	})
	t.Run("the key is elsewhere", func(t *testing.T) {
		key, err := age.GenerateHybridIdentity()
		if err != nil {
			t.Fatal(err)
		}
		c := newLonely(t, clustertest.Options{}, func(c fixture) { c.add("archive", "age_recipients: "+key.Recipient().String()) })
		c.fence()
		c.commit(50)
		c.losePrimary()
		c.wantRefusal(forcedFailover, "archive.age_identity_file")
		keyFile := filepath.Join(c.rebooted.EtcDir(), "age.key")
		c.must(os.WriteFile(keyFile, []byte(key.String()+"\n"), 0o600))
		c.add("archive", "age_identity_file: "+keyFile)
		c.rebooted.MustRun("config", "reload")
		c.promote(forcedFailover, 50)
	})
	t.Run("the last segment is corrupt", func(t *testing.T) {
		c := newLonely(t, clustertest.Options{})
		c.fence()
		c.commit(50)
		c.fillSegments(3)
		c.losePrimary()
		tails, err := filepath.Glob(filepath.Join(c.archive, clustertest.Name, "holdfast", "tail", "*"))
		c.must(err)
		c.must(os.WriteFile(tails[len(tails)-1], []byte("not gzip"), 0o600))
		c.wantRefusal(forcedFailover, "is corrupt")
		c.promote(forcedFailover, 50, allowUnreplayed)
	})
	t.Run("a gap and a corrupt segment", func(t *testing.T) {
		c := newLonely(t, clustertest.Options{})
		c.fence()
		var objects []string
		for range 8 {
			c.commit(1)
			name := c.Primary().Exec("postgres", "SELECT pg_walfile_name(pg_current_wal_lsn())")
			objects = append(objects, filepath.Join(c.archive, clustertest.Name, "wals", name[:16], name+".gz"))
			c.fillSegments(1)
		}
		c.losePrimary()
		c.must(os.Rename(objects[6], objects[6]+"~"))
		c.wantRefusal(forcedFailover, "has a gap")
		c.must(os.Rename(objects[6]+"~", objects[6]))
		c.must(os.WriteFile(objects[4], []byte("not gzip"), 0o600))
		c.wantText(c.rebooted.Run(forcedFailover...).String(), "exit code 4", "could not replay the archive")
		c.wantRefusal(forcedFailover, filepath.Base(objects[4]))
		c.promote(forcedFailover, 4, allowUnreplayed)
		c.awaitAlarm("commits-lost", true)
	})
}

func TestForcedFailoverTellsWhatItLost(t *testing.T) {
	testenv.SkipUnlessLong(t)
	server := s3test.Start(t)
	s3 := server.Hosted(t, s3test.Behaviour{})
	c := newLonely(t, clustertest.Options{InitFlags: s3Flags(server, s3.Options("pg").Endpoint)})
	old := c.Primary()
	old.Exec(clustertest.AppUser, "CREATE SUBSCRIPTION feed CONNECTION 'host=/nonexistent' PUBLICATION p WITH (connect = false)")
	c.awaitArchived()
	c.rebooted.Start()
	c.awaitTrue(c.rebooted, "SELECT EXISTS (TABLE pg_subscription)")
	c.rebooted.Kill()
	s3.Change(func(b *s3test.Behaviour) { b.Down = true })
	c.fence()
	c.commit(5)
	c.kill(old)
	s3.Change(func(b *s3test.Behaviour) { b.Down = false })
	c.bootStandby(true)
	c.wantText(c.rebooted.MustRun(forcedFailover...), "subscriptions go on without the changes that were lost: feed in app")
	c.boot(old)
	s := c.Await("the former primary to follow", func(s api.Status) bool { return slices.Contains(s.S, old.Name) })
	if !s.Failovers[0].Forced || slices.ContainsFunc(s.Members, func(m api.Member) bool { return m.Alarms["commits-in-doubt"] != "" }) {
		t.Errorf("the status hides or denies the loss: %+v", s)
	}
}

// Only the next timeline's history shows that the archive has lost the end of this one.
func TestRestoreNoticesALaterFork(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newCluster(t, clustertest.Options{})
	archive, copied := filepath.Join(c.Dir, "archive"), filepath.Join(c.Dir, "copy")
	c.add("archive", "url: file://"+archive)
	c.Bootstrap()
	c.awaitBackupAfter("")
	c.fillSegments(1)
	c.Primary().Exec(clustertest.AppUser, "CREATE TABLE public.late ()")
	c.failOver()
	c.awaitArchived()
	n := c.Primary()
	for _, member := range c.Nodes {
		member.Kill()
	}
	c.must(os.Rename(archive, copied))
	c.must(os.RemoveAll(filepath.Join(copied, clustertest.Name, "holdfast", "tail")))
	r := n.Run("restore", "--from", "file://"+copied+"/"+clustertest.Name, "--to", filepath.Join(c.Dir, "restored"))
	c.wantText(r.String(), "exit code 4", "--accept-loss missing-wal")
}
