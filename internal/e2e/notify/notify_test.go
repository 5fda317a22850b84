package notify

import (
	"bufio"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/browsertest"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestFailoverIsToldAndShown watches one failover through the webhook and in a browser.
func TestFailoverIsToldAndShown(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	c := start(t)
	old, observer := c.Primary(), c.Standbys()[0]
	p := c.openPage(observer)
	p.await("three times yes", "YesYesYes")
	c.awaitPings(1)
	if events, _ := c.received(); len(events) > 0 {
		t.Errorf("a new cluster sent %q", events)
	}

	old.Kill()
	s := c.Await("a failover", func(s api.Status) bool { return s.Open && s.Primary != old.Name })
	p.await("the loss of a standby", "YesNoYes")
	c.awaitEvent("firing member-down/" + old.Name)
	c.awaitEvent(fmt.Sprintf("event primary-changed/%d/%s", s.Epoch, s.Primary))
	if events, _ := c.received(); len(slices.Compact(slices.Sorted(slices.Values(events)))) != len(events) {
		t.Errorf("something was told twice: %q", events)
	}
	p.check(old.Name + " (")
	if html := observer.MustRun("status", "--html", "-"); !strings.Contains(html, "member-down") || strings.Contains(html, " src=") {
		t.Errorf("the snapshot is:\n%s", html)
	}

	c.setDown(true)
	r := observer.Run("notify", "test")
	status := observer.MustRun("status")
	if r.Code != 2 || !strings.Contains(r.Stdout, "502") || !strings.Contains(status, "webhook FAILING") || !strings.Contains(status, "ping WITHHELD") {
		t.Errorf("notify test: %s\n%s", r, status)
	}
	log, _ := os.ReadFile(observer.LogFile())
	if strings.Contains(r.String()+status+observer.MustRun("status", "--json")+observer.MustRun("config", "show")+string(log), secret) {
		t.Error("the URL's secret is shown")
	}
	observer.StopAgent()
	p.await("a stale page", "stale")
	p.browser.Eval(`document.querySelector("#ranges a").click(), 0`, new(int))
	p.awaitHistory("The history could not be read")
	observer.Start()
	p.await("the agent's return", "YesNoYes")
	p.awaitHistory("failover from " + old.Name)
}

// TestBrokenArchiveIsShown makes the archive unwritable while the page is open.
func TestBrokenArchiveIsShown(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	c := start(t)
	p := c.openPage(c.Standbys()[0])
	p.await("three times yes", "YesYesYes")
	c.must(os.Rename(c.archive, c.archive+".gone"))
	c.must(os.WriteFile(c.archive, nil, 0o600))
	c.Primary().Exec("app", "CREATE TABLE unarchived ()", "SELECT pg_switch_wal()")
	p.Eventually("the alarm on the page", func() error {
		var got string
		p.browser.Eval(`byID("alarms").innerText + " " + document.querySelectorAll(".new b")[2].textContent`, &got)
		if !strings.Contains(got, "archive-") || strings.HasSuffix(got, "Yes") {
			return fmt.Errorf("the page says %s", got)
		}
		return nil
	})
	p.check("No index was found")
}

// page is `holdfast status --web` in a browser.
type page struct {
	*fixture
	browser *browsertest.Browser
	url     string
}

func (f *fixture) openPage(n *clustertest.Node) page {
	cmd := exec.CommandContext(f.t.Context(), f.Binary, "status", "--web", "--listen", "127.0.0.1:0", "--config", n.ConfigFile())
	out, err := cmd.StdoutPipe()
	f.must(err)
	f.must(cmd.Start())
	f.t.Cleanup(func() { _ = cmd.Wait() })
	line, err := bufio.NewReader(out).ReadString('\n')
	f.must(err)
	p := page{f, browsertest.Start(f.t), strings.TrimSpace(line)}
	req, _ := http.NewRequestWithContext(f.t.Context(), http.MethodGet, p.url[:len(p.url)-1], nil)
	resp, err := http.DefaultClient.Do(req)
	f.must(err)
	_ = resp.Body.Close()
	if resp.StatusCode != http.StatusNotFound {
		f.t.Errorf("a wrong token got %s", resp.Status)
	}
	p.browser.Open(p.url, 375, "light")
	return p
}

// await waits, without a reload, for the three answers or for "stale".
func (p page) await(what, want string) {
	p.t.Helper()
	p.Eventually(what, func() error {
		var got string
		p.browser.Eval(`document.getElementById("stale").checkVisibility() && !document.querySelector(".new").checkVisibility() ? "stale"
			: [...document.querySelectorAll(".new b")].map(b => b.textContent).join("")`, &got)
		if got != want {
			return fmt.Errorf("the page says %s", got)
		}
		return nil
	})
	if dir := os.Getenv("HOLDFAST_SCREENSHOTS"); dir != "" {
		p.browser.Screenshots(filepath.Join(dir, want), 375)
	}
}

// check requires a text, no sideways scrolling, and no request to anywhere else.
func (p page) check(text string) {
	var got struct {
		Text    string
		Width   int
		Foreign []string
	}
	p.browser.Eval(`({Text: document.body.innerText, Width: document.documentElement.scrollWidth,
		Foreign: performance.getEntriesByType("resource").map(r => r.name).filter(name => name.split("?")[0] != location.href.split("?")[0])})`, &got)
	if !strings.Contains(got.Text, text) || !strings.Contains(got.Text, "Next step") || got.Width > 375 || len(got.Foreign) > 0 {
		p.t.Errorf("the page is %+v", got)
	}
}

func texts(messages []notify.Payload) (all string) {
	for _, m := range messages {
		all += m.Title + "\n" + m.Text + "\n\n"
	}
	return all
}

// TestStoppedClusterBootsHostByHost: one agent is the last to stop, and the first to start.
func TestStoppedClusterBootsHostByHost(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	c := start(t)
	first := c.Standbys()[0]
	first.MustRun("cluster", "stop", "--yes")
	for _, n := range c.Nodes {
		if n != first {
			n.StopAgent()
		}
	}
	c.awaitEvent("firing no-majority")
	for _, restart := range []bool{false, true} {
		if restart {
			first.StopAgent()
			first.Start()
		}
		c.Eventually("the next step", func() error {
			if out := first.Run("status").Stdout; !strings.Contains(out, "then run `holdfast cluster start`") {
				return fmt.Errorf("status says: %s", out)
			}
			return nil
		})
	}
	time.Sleep(alarm.UsualDelay + 2*notify.Interval) // the new agent has told of it by then
	for _, n := range c.Nodes {
		if n != first {
			n.Start()
		}
	}
	c.Await("the cluster state", func(s api.Status) bool { return s.Stopped() && s.Majority() })
	first.MustRun("cluster", "start")
	messages := c.settled()
	if slices.ContainsFunc(messages, func(m notify.Payload) bool { return m.Severity != alarm.Info }) {
		t.Errorf("it sent:\n%s", texts(messages))
	}
	t.Log(texts(messages))
}

func TestRollingRestartKeepsTheAgeOfPlannedWork(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	c := start(t)
	c.Primary().MustRun("pause")
	paused := time.Now()
	time.Sleep(notify.Interval) // so that a renewed limit differs
	for _, n := range c.Nodes {
		n.StopAgent()
		n.Start()
		c.Eventually("the cluster state on "+n.Name, func() error {
			if s, err := n.Status(); err != nil || !s.Known {
				return fmt.Errorf("it is unknown: %w", err)
			}
			return nil
		})
		time.Sleep(2 * notify.Interval) // the agent asks the others once in each interval
	}
	atLeast := time.Since(paused) - time.Second
	s, err := c.Nodes[0].Status()
	c.must(err)
	if !slices.ContainsFunc(s.Planned, func(p api.Plan) bool { return p.Kind == api.PlanPause && p.Age > atLeast }) {
		t.Errorf("the pause began %s ago, but the plans are %#v", atLeast, s.Planned)
	}
}

// TestFailoverIsToldAfterAllAgentsRestart: every agent that saw it is gone before it is told.
func TestFailoverIsToldAfterAllAgentsRestart(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	c := start(t)
	old, others := c.Primary(), c.Standbys()
	old.Kill()
	s := c.Await("a failover", func(s api.Status) bool { return s.Open && s.Primary != old.Name })
	old.Start()
	restartAgents := func() {
		for _, n := range others {
			n.StopAgent()
			n.Start()
			c.AwaitHealthy()
		}
	}
	restartAgents()
	event := fmt.Sprintf("event primary-changed/%d/%s", s.Epoch, s.Primary)
	c.awaitEvent(event)
	restartAgents()
	messages := c.settled()
	if events, _ := c.received(); slices.Contains(events[slices.Index(events, event)+1:], event) {
		t.Errorf("it was told twice:\n%s", texts(messages))
	}
}

// TestRemovingThePrimaryIsPlanned: the member that was asked for the switchover is gone before it is told.
func TestRemovingThePrimaryIsPlanned(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	c := start(t, "a", "b", "c", "d")
	c.Standbys()[0].MustRun("cluster", "leave", c.Primary().Name, "--yes")
	time.Sleep(2 * alarm.UsualDelay)
	if messages := c.settled(); len(messages) == 0 || slices.ContainsFunc(messages, func(m notify.Payload) bool { return m.Severity != alarm.Info }) {
		t.Errorf("it sent:\n%s", texts(messages))
	}
}

// TestLostBackupIsTold deletes a part of the only backup, which the agent replaces within seconds.
func TestLostBackupIsTold(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	c := start(t, "a")
	c.Nodes[0].MustRun("backup", "verify")
	before := c.Await("a verified backup", func(s api.Status) bool { return !s.Archive.LastVerified.IsZero() }).Archive
	files, _ := filepath.Glob(filepath.Join(c.archive, "*", "base", "*", "data.tar*"))
	if len(files) == 0 {
		t.Fatal("the backup has no data file")
	}
	c.must(os.Remove(files[0]))
	s := c.Await("a new backup", func(s api.Status) bool { return s.Archive.LastBackup.After(before.LastBackup) })
	if v := s.Archive.LastVerified; !v.IsZero() && v.Before(s.Archive.LastBackup) {
		t.Errorf("the last verification, at %s, is that of the lost backup", v)
	}
	if s.Archive.LastLoss == nil || !strings.Contains(strings.Join(s.Warnings, ""), "restore points") {
		t.Fatalf("the warnings are %q", s.Warnings)
	}
	c.awaitEvent(fmt.Sprint("event archive-damaged/", s.Archive.LastLoss.At.UnixMilli()))
}

// TestQuietCluster has one member, which needs no failover to be healthy.
func TestQuietCluster(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	c := start(t, "a")
	c.awaitPings(2)
	if events, _ := c.received(); len(events) > 0 {
		t.Errorf("it sent %q", events)
	}
	c.Nodes[0].MustRun("notify", "test")
	c.awaitEvent("event test")
	if out := c.Nodes[0].MustRun("status"); strings.Contains(out, "Alarms:") || strings.Contains(out, "NOT READY") {
		t.Errorf("the status is:\n%s", out)
	}
	c.Nodes[0].MustRun("fence", "a", "--yes")
	c.awaitEvent("firing no-writes")
}

func TestRollbackIsTold(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	c := start(t)
	c.Primary().Exec("postgres", "SELECT pg_create_restore_point('before')", "CREATE TABLE public.mistake ()")
	c.Primary().MustRun("cluster", "rollback", "--to-name=before", "--yes")
	c.awaitEvent(fmt.Sprint("event rolled-back/", c.AwaitHealthy().Rollback.Since))
	if told := texts(c.settled()); strings.Count(told, "gave up the commits until") != 1 {
		t.Errorf("it sent:\n%s", told)
	}
}

func TestUndoIsTold(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	c := start(t)
	xid := c.Primary().Exec("app", "CREATE TABLE public.users AS SELECT 'secret@example.com' email", "DELETE FROM public.users RETURNING txid_current()")
	c.Primary().MustRun("undo", xid, "--yes")
	c.Eventually("the notification", func() error {
		if told := texts(c.settled()); strings.Count(told, "has taken back transaction "+xid+" in app") != 1 || strings.Contains(told, "secret@") {
			return fmt.Errorf("it sent:\n%s", told)
		}
		return nil
	})
}
