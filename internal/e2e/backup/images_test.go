package backup

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// imaged is a cluster with a directory archive, whose table marks has one letter for each commit.
type imaged struct {
	fixture
	archive string
}

func newImaged(t *testing.T, o clustertest.Options) imaged {
	t.Parallel()
	c := imaged{fixture: newPatientCluster(t, o)}
	c.archive = filepath.Join(c.Dir, "archive")
	c.add("archive", "url: file://"+c.archive, "check_every: 1s", "keep: 1")
	c.Bootstrap()
	c.Primary().Exec(clustertest.AppUser, "CREATE TABLE public.marks (mark text)")
	c.awaitBackupAfter("")
	c.mark("a")
	c.awaitArchived()
	return c
}

func (c imaged) mark(letter string) {
	c.Primary().Exec(clustertest.AppUser, "INSERT INTO public.marks VALUES ('"+letter+"')")
}

const marksSQL = "SELECT string_agg(mark, '' ORDER BY mark) FROM public.marks"

func (c imaged) wantMarks(want string) {
	c.t.Helper()
	if got := c.Primary().Exec(clustertest.AppUser, marksSQL); got != want {
		c.t.Errorf("the primary has %q, want %q", got, want)
	}
}

func (c imaged) from() string { return "--from=file://" + filepath.Join(c.archive, clustertest.Name) }

func (c imaged) wantRestore(want string, flags ...string) {
	c.t.Helper()
	if err := c.restoreElsewhere(append(flags, c.from()), fact("SELECT ("+marksSQL+") = '"+want+"'")); err != nil {
		c.t.Error(err)
	}
}

// wantWorkingBackups takes a backup, which prunes, and restores it.
func (c imaged) wantWorkingBackups(want string) {
	c.t.Helper()
	c.awaitNoAlarm()
	c.Primary().MustRun("backup", "create")
	c.wantMarks(want)
	c.wantRestore(want)
}

// changeArchive follows the advice of the alarm archive-diverged.
func (c imaged) changeArchive(nodes ...*clustertest.Node) imaged {
	old := c.archive
	c.archive = filepath.Join(c.Dir, "new-"+filepath.Base(old))
	for _, n := range nodes {
		n.EditConfig(strings.NewReplacer("file://"+old+"\n", "file://"+c.archive+"\n").Replace)
		n.MustRun("config", "reload")
	}
	return c
}

func (c fixture) boot(nodes ...*clustertest.Node) {
	for _, n := range nodes {
		n.Start()
	}
	for _, n := range nodes {
		c.Eventually("the agent of "+n.Name, func() error { _, err := n.Status(); return err })
	}
}

func (c fixture) kill(nodes ...*clustertest.Node) {
	for _, n := range nodes {
		n.Signal(syscall.SIGSTOP)
	}
	for _, n := range nodes {
		n.Kill()
	}
}

func (c fixture) revert(image clustertest.Image, nodes ...*clustertest.Node) {
	c.kill(nodes...)
	for _, n := range nodes {
		n.Revert(image)
	}
}

func (c imaged) copyOf(image clustertest.Image) imaged {
	c.Cluster = c.Copy(image)
	return c
}

func (c imaged) switchOver() {
	c.Node(c.AwaitHealthy().Primary).MustRun("switchover")
	c.AwaitHealthy()
}

func hasAlarm(s api.Status, kind alarm.Kind) bool {
	return slices.ContainsFunc(s.Members, func(m api.Member) bool { return m.Alarms[kind] != "" })
}

// awaitRefusal waits until the present primary has compared the archive with its WAL.
func (c fixture) awaitRefusal() {
	c.t.Helper()
	c.Await("the primary to refuse the archive", func(s api.Status) bool {
		if s.Open && !s.Archive.LastUpload.IsZero() {
			c.t.Fatalf("%s has written to the archive of another history", s.Primary)
		}
		return s.Open && s.Archive.Error != "" && hasAlarm(s, "archive-diverged")
	})
}

func TestAllHostsReverted(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newImaged(t, clustertest.Options{})
	image := c.Snapshot()
	c.mark("b")
	c.awaitArchived()
	c.revert(image, c.Nodes...)
	c.boot(c.Nodes...)
	c.mark("x")
	c.fillSegments(2)
	c.switchOver()
	c.awaitRefusal()
	c.wantText(c.Primary().MustRun("status"), "branch create lost --from", "archive.url")
	c.wantRestore("ab")
	c.wantText(c.Primary().Run("restore", "--to", filepath.Join(c.Dir, "restored")).String(), "another history than", "has run with another history")

	c.changeArchive(c.Nodes...).wantWorkingBackups("ax")
	c.wantRestore("ab")
}

// The comparison needs WAL that the cluster gives up in the end.
func TestDivergenceOutlastsItsWAL(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newImaged(t, clustertest.Options{Nodes: []string{"a"}})
	n, image := c.Nodes[0], c.Snapshot()
	c.mark("b")
	c.awaitArchived()
	c.revert(image, n)
	c.boot(n)
	c.awaitRefusal()
	segment := n.Exec("postgres", "SELECT pg_walfile_name(pg_current_wal_lsn())")
	c.fillSegments(2)
	n.Exec("postgres", "CHECKPOINT")
	n.Kill()
	c.must(os.RemoveAll(filepath.Join(n.DataDir(), "pg_wal", segment)))
	c.boot(n)
	c.awaitRefusal()
	c.wantRestore("ab")

	c.must(os.Rename(filepath.Join(c.archive, clustertest.Name), filepath.Join(c.archive, "lost")))
	n.MustRun("backup", "create", "--new-archive")
	c.wantWorkingBackups("a")
}

func TestRecoveryDrill(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newImaged(t, clustertest.Options{})
	standby := c.Standbys()[0]
	drill := c.copyOf(c.Snapshot(standby))
	n := drill.Node(standby.Name)
	drill.boot(n)
	if r := n.Run("backup", "prune"); r.Code != 4 {
		t.Errorf("a prune on the copy: %s", r)
	}
	if r := n.Run("cluster", "recover", "--yes"); r.Code != 4 || !strings.Contains(r.Stderr, "archive.url") { // production is idle
		t.Errorf("a recovery beside production: %s", r)
	} else {
		drill = drill.changeArchive(n)
		n.MustRun("cluster", "recover", "--yes")
	}
	drill.mark("x")
	drill.wantWorkingBackups("ax")
	c.mark("b")
	c.wantWorkingBackups("ab")
}

// The archive has nothing that the copy lacks, so only production's answer tells them apart.
func TestCopyOfAnIdleCluster(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newImaged(t, clustertest.Options{Nodes: []string{"a"}})
	twin := c.copyOf(c.Snapshot())
	twin.boot(twin.Nodes...)
	twin.mark("x")
	twin.awaitRefusal()
	if r := twin.Primary().Run("backup", "prune"); r.Code != 4 {
		t.Errorf("a prune on the copy: %s", r)
	}

	c.kill(c.Nodes...)
	twin.kill(twin.Nodes...)
	twin.boot(twin.Nodes...)
	twin.awaitRefusal()
	c.boot(c.Nodes...)
	c.mark("b")
	c.wantWorkingBackups("ab")
}

// A copy that was given another archive.url still has production's copy_to.
func TestCopyKeepsOutOfTheSecondArchive(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newImaged(t, clustertest.Options{Nodes: []string{"a"}})
	second := imaged{c.fixture, filepath.Join(c.Dir, "second")}
	c.add("archive", "copy_to: {url: 'file://"+second.archive+"', interval: 1s}")
	c.reload()
	twin := c.copyOf(c.Snapshot())
	c.mark("b")
	c.awaitArchived()
	c.Eventually("the second archive", func() error {
		return c.restoreElsewhere([]string{second.from()}, fact("SELECT ("+marksSQL+") = 'ab'"))
	})
	twin.boot(twin.Nodes...)
	twin.mark("x")
	twin.fillSegments(2)
	twin.changeArchive(twin.Nodes...).awaitBackupAfter("")
	twin.Primary().MustRun("backup", "create") // its WAL from before is gone now
	twin.awaitAlarm("archive-copy-failing", true)
	second.wantRestore("ab")
	c.wantWorkingBackups("ab")
}

func TestRecoveryFromAnOldImage(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newImaged(t, clustertest.Options{})
	n := c.Standbys()[0]
	image := c.Snapshot(n)
	c.switchOver()
	c.mark("b")
	c.Primary().MustRun("backup", "create")
	lost := fmt.Sprint(c.AwaitHealthy().Timeline)
	c.kill(c.Nodes...)
	n.Revert(image)
	c.boot(n)
	away := c.archive + ".unmounted"
	c.must(os.Rename(c.archive, away))
	c.wantText(n.Run("cluster", "recover", "--yes").String(), "exit code 4", allowUnreplayed)
	c.wantText(n.Run("cluster", "recover", "--yes", allowUnreplayed).String(), "exit code 0", "commits that are not replayed")
	c.must(os.Rename(away, c.archive))
	c.mark("x")
	c.wantWorkingBackups("ax")
	c.wantText(n.MustRun("status"), "commits-lost", "--timeline "+lost)
	c.wantText(n.Run("restore", "--to", filepath.Join(c.Dir, "restored")).String(), "--timeline "+lost)

	n.Kill()
	c.boot(n)
	c.awaitAlarm("commits-lost", true)
	c.wantText(n.Run("backup", "prune").String(), "exit code 4", "--give-up-timeline "+lost)
	c.wantRestore("ab", "--timeline", lost)
	n.MustRun("backup", "prune", "--give-up-timeline", lost)
	c.awaitAlarm("commits-lost", false)
	c.wantWorkingBackups("ax")
}

// TestImagesLoseNothing covers the cases in which a member that stayed has every commit.
func TestImagesLoseNothing(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newImaged(t, clustertest.Options{})
	primary := func() *clustertest.Node { return c.Primary() }
	standby := func() *clustertest.Node { return c.Standbys()[0] }
	want := "a"
	for i, step := range []struct {
		name    string
		node    func() *clustertest.Node
		dir     func(*clustertest.Node) string
		restart bool // the other members forget what they have seen
	}{
		{"the primary", primary, nil, false},
		{"the primary's data", primary, (*clustertest.Node).DataDir, false},
		{"the primary's state", primary, (*clustertest.Node).StateDir, false},
		{"a standby", standby, nil, false},
		{"a standby's data", standby, (*clustertest.Node).DataDir, false},
		{"the primary, during a power cut", primary, nil, true},
		{"a standby, during a power cut", standby, nil, true},
	} {
		t.Log(step.name)
		c.AwaitHealthy()
		n := step.node()
		image, letter := c.Snapshot(n), string(rune('b'+i))
		c.mark(letter)
		c.fillSegments(1)
		want += letter
		down := []*clustertest.Node{n}
		if step.restart {
			down = c.Nodes
		}
		c.kill(down...)
		if step.dir == nil {
			n.Revert(image)
		} else {
			n.Revert(image, step.dir(n))
		}
		c.boot(down...)
		c.AwaitHealthy()
		c.wantMarks(want)
		c.awaitArchived()
	}
	if s := c.AwaitHealthy(); hasAlarm(s, "data-went-back") || hasAlarm(s, "commits-lost") {
		t.Errorf("a false alarm:\n%s", c.Primary().MustRun("status"))
	}
	c.wantWorkingBackups(want)
}

// TestCommitsInDoubt reverts the only standby that acknowledged a commit, while nobody runs to notice.
func TestCommitsInDoubt(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := imaged{fixture: newPatientCluster(t, clustertest.Options{})}
	c.Bootstrap()
	a, b, third := c.Primary(), c.Standbys()[0], c.Standbys()[1]
	a.Exec(clustertest.AppUser, "CREATE TABLE public.marks (mark text)")
	c.mark("a")
	c.flushPages()
	image, confirmed := c.Snapshot(b), filepath.Join(a.StateDir(), "confirmed-lsn")
	c.AwaitHealthy()
	var stale []byte
	c.Eventually("a confirmed position", func() (err error) {
		if stale, err = os.ReadFile(confirmed); err == nil && len(stale) == 0 {
			err = os.ErrNotExist
		}
		return err
	})
	third.Signal(syscall.SIGSTOP)
	a.Exec(clustertest.AppUser, "INSERT INTO public.marks VALUES ('b')")
	c.kill(c.Nodes...)
	c.must(os.WriteFile(confirmed, stale, 0o600)) // it is never flushed
	b.Revert(image)
	c.boot(b, third)
	c.Await("a new primary", func(s api.Status) bool { return s.Open })
	c.boot(a)
	c.awaitAlarm("commits-in-doubt", true)
	c.AwaitHealthy()
	c.wantMarks("a")
	c.must(os.Remove(filepath.Join(a.StateDir(), "commits-in-doubt")))
	c.awaitAlarm("commits-in-doubt", false)
}

// TestNewerImageReturns brings back a primary with a commit, after the reverted cluster has left its timeline.
func TestNewerImageReturns(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := imaged{fixture: newPatientCluster(t, clustertest.Options{})}
	c.Bootstrap()
	n := c.Primary()
	n.Exec(clustertest.AppUser, "CREATE TABLE public.marks (mark text)")
	older := c.Snapshot()
	n.Exec(clustertest.AppUser, "INSERT INTO public.marks SELECT 'b' FROM generate_series(1, 10000)")
	newer := c.Snapshot(n)
	c.revert(older, c.Nodes...)
	c.boot(c.Nodes...)
	c.switchOver()
	c.revert(newer, n)
	c.must(os.WriteFile(filepath.Join(n.StateDir(), "confirmed-lsn"), nil, 0o600)) // it is never flushed
	c.boot(n)
	c.Await("an alarm", func(s api.Status) bool { return hasAlarm(s, "commits-in-doubt") || hasAlarm(s, "data-set-aside") })
}

func TestArchiveReverted(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newImaged(t, clustertest.Options{})
	c.must(exec.CommandContext(t.Context(), "cp", "-a", c.archive, c.archive+".image").Run())
	c.mark("b")
	c.switchOver()
	c.fillSegments(2)
	c.Primary().MustRun("backup", "create")
	c.must(os.Rename(c.archive, c.archive+".replaced"))
	c.must(os.Rename(c.archive+".image", c.archive))
	c.mark("c")
	c.Eventually("a restore of every commit", func() error {
		return c.restoreElsewhere([]string{c.from()}, fact("SELECT ("+marksSQL+") = 'abc'"))
	})
	c.wantWorkingBackups("abc")
}

// TestOtherHistoryIsPutBack replaces the archive when pg_wal no longer shows the difference. An
// older image of the cluster's own archive is only a gap.
func TestOtherHistoryIsPutBack(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Run("on the same timeline", func(t *testing.T) {
		c := newImaged(t, clustertest.Options{Nodes: []string{"a"}})
		c.putBackOtherHistory(0)
		c.Await("archive-diverged", func(s api.Status) bool { return hasAlarm(s, "archive-diverged") })
		c.kill(c.Nodes...)
		c.boot(c.Nodes...)
		c.awaitRefusal()
	})
	for name, segments := range map[string]int{"on an earlier timeline": 0, "that ends before the fork": 2} {
		t.Run(name, func(t *testing.T) {
			c := newImaged(t, clustertest.Options{})
			c.putBackOtherHistory(segments)
			c.Await("an alarm about the lost commits", func(s api.Status) bool { return hasAlarm(s, "commits-lost") || hasAlarm(s, "archive-diverged") })
			c.wantRestore("ab", "--timeline", "1")
		})
	}
}

func (c imaged) putBackOtherHistory(segmentsBeforeFork int) {
	t := c.t
	save := func(name string) {
		c.must(exec.CommandContext(t.Context(), "cp", "-a", c.archive, c.archive+name).Run())
	}
	putBack := func(name string) {
		c.must(os.Rename(c.archive, c.archive+name+".replaced"))
		c.must(os.Rename(c.archive+name, c.archive))
	}
	removeWAL := func() {
		segment := c.Primary().Exec("postgres", "SELECT pg_walfile_name(pg_current_wal_lsn())")
		c.Eventually("the removal of "+segment, func() error {
			c.fillSegments(2)
			c.Primary().Exec("postgres", "CHECKPOINT")
			if c.Primary().Exec("postgres", "SELECT min(name) > '"+segment+"' FROM pg_ls_waldir() WHERE name ~ '^"+segment[:8]+"\\w+$'") != "t" {
				return errors.New("pg_wal has it")
			}
			return nil
		})
	}
	if segmentsBeforeFork > 0 {
		c.Primary().MustRun("pause") // a failover at the cold start would fork at once
	}
	save(".image")
	image := c.Snapshot()
	c.mark("b")
	c.fillSegments(1)
	c.awaitArchived()
	c.revert(image, c.Nodes...)
	save(".lost")
	putBack(".image")
	c.boot(c.Nodes...)
	if segmentsBeforeFork > 0 {
		c.fillSegments(segmentsBeforeFork)
		c.Primary().MustRun("resume")
	}
	if len(c.Nodes) > 1 {
		c.switchOver() // a cold start may keep the primary and its timeline
	}
	c.mark("x")
	c.fillSegments(3)
	c.awaitArchived()
	save(".own")
	removeWAL()

	putBack(".own")
	c.mark("y")
	c.Eventually("a restore of every commit", func() error {
		return c.restoreElsewhere([]string{c.from()}, fact("SELECT ("+marksSQL+") = 'axy'"))
	})

	putBack(".lost")
	c.mark("z")
}
