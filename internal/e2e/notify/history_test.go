package notify

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/measure/history"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const (
	literal = "hunter2"
	// markup is a table's name.
	markup = "<img src=x>"
)

// TestLastNightIsExplained has a migration hang behind a lock, and reads that back after a switchover.
func TestLastNightIsExplained(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	c := start(t)
	old, next := c.Primary(), c.Standbys()[0]
	c.awaitOutput(old, "No incident", "diagnose", "--since", "12h")
	c.hangBehindALock(old)
	old.MustRun("switchover", next.Name)

	report := c.awaitOutput(next, "switchover from "+old.Name+" to "+next.Name, "diagnose", "--since", "12h")
	c.requireAll(report, "1. locks: ", " on "+old.Name+",", "application report, role app, database app", `last statement: SELECT count(*) FROM "`+markup, `ALTER TABLE "`+markup)
	var past history.Period
	c.must(json.Unmarshal([]byte(next.MustRun("diagnose", "--since", "12h", "--json")), &past))
	c.requireAll(next.MustRun("diagnose", "--at", past.Incidents[0].To.Format(time.RFC3339)), "1. locks: ")
	queries := c.awaitOutput(next, "3 calls", "queries")
	c.requireAll(queries, `SELECT note FROM "`+markup+`" WHERE note = ?`, "in lock waits")
	if strings.Contains(queries, "pg_stat_") || strings.Contains(queries, "pg_is_in_recovery") {
		t.Errorf("the agent's statements are listed:\n%s", queries)
	}
	c.selectInBrowser(next, past.Incidents[0].Span)

	kept, err := exec.CommandContext(t.Context(), "sh", "-c", `for f in "$0"/history/*; do gzip -dc "$f"; done; cat "$0/postgres.log" "$1"`, old.StateDir(), old.LogFile()).Output()
	c.must(err)
	c.requireAll(string(kept), `"cause":"row locks"`, `msg=incident cause="row locks"`, "app@app ERROR:")
	if all := report + queries + string(kept); strings.Contains(all, literal) {
		t.Errorf("a literal was kept: %s", regexp.MustCompile(".{0,200}"+literal).FindString(all))
	}
	old.Kill()
	c.awaitOutput(next, "This lacks the history of "+old.Name, "diagnose", "--since", "12h")
}

func (f *fixture) hangBehindALock(n *clustertest.Node) {
	send := func(application, sql string) (*pgconn.PgConn, *pgconn.MultiResultReader) {
		conn, err := pgconn.Connect(f.t.Context(), n.AppDSN()+" application_name="+application)
		f.must(err)
		f.t.Cleanup(func() { _ = conn.Conn().Close() })
		return conn, conn.Exec(f.t.Context(), strings.NewReplacer("TABLE_", `"`+markup+`"`, "LITERAL", "'"+literal+"' /* "+literal+" */").Replace(sql))
	}
	_, failing := send("typo", "SELECT nothing")
	_ = failing.Close()
	holder, result := send("report", "CREATE TABLE TABLE_ (note text); COMMIT; BEGIN; SELECT count(*) FROM TABLE_ WHERE note <> LITERAL")
	f.must(result.Close())
	f.must(holder.Exec(f.t.Context(), `SELECT count(*) FROM "`+markup+`"`).Close())
	_, migration := send("migration", "ALTER TABLE TABLE_ ADD other text DEFAULT LITERAL")
	f.Eventually("the migration to wait", func() error {
		_, err := n.Query("postgres", "SELECT 1 / count(*) FROM pg_locks WHERE NOT granted")
		return err
	})
	waiting := []*pgconn.MultiResultReader{migration}
	for range 3 {
		_, reader := send("web", "SELECT note FROM TABLE_ WHERE note = LITERAL")
		waiting = append(waiting, reader)
	}
	f.awaitOutput(n, "blocks 4 sessions", "diagnose", "--since", "10min")
	f.must(holder.Exec(f.t.Context(), "COMMIT").Close())
	for _, r := range waiting {
		f.must(r.Close())
	}
	f.awaitOutput(n, "3 calls", "queries")
}

// selectInBrowser drags across the chart, on a phone and on a desk.
func (f *fixture) selectInBrowser(n *clustertest.Node, incident history.Span) {
	p := f.openPage(n)
	for _, width := range []int{375, 1100} {
		end := time.Now()
		p.browser.Open(fmt.Sprintf("%s?from=%d&to=%d", p.url, end.Unix()-15*60, end.Unix()), width, map[int]string{375: "light", 1100: "dark"}[width])
		p.drag(0.1, 0.3)
		p.awaitHistory("No primary was recorded from")
		p.browser.Eval(`history.back(), 0`, new(int))
		p.awaitHistory("held a lock")
		p.drag(1-end.Sub(incident.From.Add(-time.Minute)).Minutes()/15, 0.999)
		p.Eventually("the selected period", func() error {
			var selected bool
			p.browser.Eval(`period.to - period.from < 14 * 60`, &selected)
			if !selected {
				return errors.New("the page still shows the last 15 minutes")
			}
			return nil
		})
		p.awaitHistory(`SELECT note FROM "` + markup + `" WHERE note = ?`)
		var got struct {
			Width, Images, LockLayers, Marks int
			Foreign                          []string
		}
		p.browser.Eval(`({Width: document.documentElement.scrollWidth, Images: document.images.length, LockLayers: plots.charts.plot.layers.filter(l => l.name == "locks" && l.values.some(v => v > 0)).length,
			Marks: document.querySelectorAll(".incidents-lane a, .failovers-lane a").length,
			Foreign: performance.getEntriesByType("resource").map(r => r.name).filter(name => name.split("?")[0] != location.href.split("?")[0])})`, &got)
		if got.Width > width || got.Images > 0 || got.LockLayers != 1 || got.Marks < 2 || len(got.Foreign) > 0 {
			f.t.Errorf("at %d pixels, the page has %+v", width, got)
		}
		if dir := os.Getenv("HOLDFAST_SCREENSHOTS"); dir != "" {
			p.browser.Screenshots(filepath.Join(dir, fmt.Sprint("history", width)), width)
		}
	}
}

// drag moves the mouse between two shares of the chart's width.
func (p page) drag(from, to float64) {
	var box struct{ Left, Top, Width float64 }
	p.browser.Eval(`(plot => (plot.scrollIntoView({block: "center"}), plot.getBoundingClientRect().toJSON()))(document.querySelector("#plot .u-over"))`, &box)
	for i, kind := range []string{"mousePressed", "mouseMoved", "mouseReleased"} {
		x := box.Left + box.Width*[]float64{from, to, to}[i]
		p.browser.Call("Input.dispatchMouseEvent", map[string]any{"type": kind, "x": x, "y": box.Top + 20, "button": "left", "clickCount": 1})
	}
}

func (p page) awaitHistory(want string) {
	p.t.Helper()
	p.Eventually("the page to say "+want, func() error {
		var got string
		p.browser.Eval(`document.querySelector("#history:not([aria-busy])")?.innerText ?? ""`, &got)
		if !strings.Contains(got, want) {
			return fmt.Errorf("it says %s", got)
		}
		return nil
	})
}

// awaitOutput returns a command's output once that contains want.
func (f *fixture) awaitOutput(n *clustertest.Node, want string, args ...string) (out string) {
	f.t.Helper()
	f.Eventually(fmt.Sprintf("%q to print %q", args, want), func() error {
		r := n.Run(args...)
		out = r.Stdout
		if r.Code != 0 || !strings.Contains(oneLine(out), want) {
			return fmt.Errorf("%s", r)
		}
		return nil
	})
	return out
}

func oneLine(text string) string { return strings.Join(strings.Fields(text), " ") }

func (f *fixture) requireAll(text string, parts ...string) {
	f.t.Helper()
	for _, part := range parts {
		if !strings.Contains(oneLine(text), part) {
			f.t.Errorf("%q is missing from:\n%s", part, text)
		}
	}
}

// TestChangesLeadToTheRollback finds an accident, and runs the printed command.
func TestChangesLeadToTheRollback(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	c := start(t)
	n := c.Primary()
	n.Exec("app", "CREATE TABLE orders AS SELECT generate_series(1, 5000) id", "CREATE TABLE notes (id int)", "UPDATE orders SET id = id WHERE id < 4")
	n.Exec("app", "INSERT INTO notes VALUES (1)", "DELETE FROM orders WHERE id > 10", "INSERT INTO notes VALUES (2)", "DROP TABLE orders")
	found := c.Standbys()[0].MustRun("changes")
	t.Log(found)
	c.requireAll(found, "dropped public.orders in app", "updated 3 rows of public.orders in app", "No backup leads to an earlier time.")
	command := regexp.MustCompile(`deleted 4990 rows of public.orders in app\s+holdfast undo \d+\s+holdfast (.*)`).FindStringSubmatch(found)
	if command == nil {
		t.Fatal("the deletion is not listed with a command")
	}
	beforeDrop := regexp.MustCompile(`dropped public.orders in app.*\s+holdfast undo \d+\s+holdfast (.*)`).FindStringSubmatch(found)
	if beforeDrop == nil {
		t.Fatal("the drop is not listed with a command")
	}
	if preview := n.MustRun(append(strings.Fields(beforeDrop[1]), "--dry-run")...); strings.Contains(preview, "lock") {
		t.Errorf("the preview cannot read the dropped table:\n%s", preview)
	}
	n.MustRun(append(strings.Fields(command[1]), "--yes")...)
	c.Await("writes", func(s api.Status) bool { return s.Open })
	if got := c.Primary().Exec("app", "SELECT count(*) || ' ' || (SELECT count(*) FROM notes) FROM orders"); got != "5000 1" {
		t.Errorf("orders and notes have %s rows", got)
	}
	c.requireAll(c.Primary().MustRun("changes", "--table", "notes"), "None of the")
}
