package statuspage

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
	"github.com/holdfast-db/holdfast/internal/measure/history"
	"github.com/holdfast-db/holdfast/internal/measure/indexes"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
	"github.com/holdfast-db/holdfast/internal/testutil/browsertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const phone, desktop = 375, 1200

// site is a page in a browser, with a status that the test sets, and a history in real files.
type site struct {
	*browsertest.Browser
	t       *testing.T
	src     Source
	url     string
	stop    func()
	primary atomic.Value
	failing atomic.Bool // the history's requests fail
}

// record writes a window for each minute, with an incident every five hours and an alarm every two.
func record(t *testing.T, length time.Duration) *history.Store {
	store := &history.Store{Dir: t.TempDir(), Limit: func() int64 { return history.MaxBytes }}
	end := time.Now().UTC().Truncate(time.Minute)
	for at := end.Add(-length); at.Before(end); at = at.Add(time.Minute) {
		age, span := end.Sub(at), history.Span{From: at, To: at.Add(time.Minute)}
		busy := 60 * (1.2 + math.Sin(age.Hours()))
		p := history.Period{Span: span, StepS: 60, Recorded: []history.Span{span}, Statements: []history.Statement{{Text: "SELECT * FROM orders WHERE id = ?", Calls: 100, Ms: 50}},
			Points: []history.Point{{Unix: at.Unix(), PrimaryS: 60, Load: map[string]float64{diagnose.CPU: busy, diagnose.PageReads: busy / 3}, DiskSize: 80e9, DiskFree: 50e9 + 1e6*age.Minutes(), FlushMs: 2}}}
		if age%(5*time.Hour) == 20*time.Minute {
			p.Points[0].Load[diagnose.RowLocks] = 900
			p.Incidents = []history.Incident{{Span: span, Member: "a", Cost: 1e6 - age.Minutes(), Acute: true, Cause: diagnose.CauseRowLocks,
				Text: fmt.Sprintf("A lock of hour %.0f.", age.Hours()), Advice: "Run `SELECT 1`.", Sessions: []diagnose.Session{{PID: 7, Statement: "LOCK orders"}}}}
			plan := history.Plan{Before: "Limit\n  Index Scan using orders_email_idx on orders", Steps: "Limit\n  Seq Scan on orders", Generic: true}
			p.Incidents[0].Plan, p.Incidents[0].Effects = &plan, []history.Effect{{Cause: "cpu saturation", Text: "The CPUs were saturated."}}
			p.Incidents[0].JustBefore = []history.Change{{At: at, Text: "the index orders_email_idx was dropped"}}
			p.PlanChanges = []history.PlanChange{{Span: span, Statement: p.Statements[0].Text, Database: "shop", Plan: plan}}
		}
		if age%(2*time.Hour) == 10*time.Minute {
			p.Events = []history.Event{{Span: span, Kind: history.Alarm, Member: "b", Name: fmt.Sprintf("hour-%.0f", age.Hours())}}
		}
		if err := store.Append(p); err != nil {
			t.Fatal(err)
		}
	}
	if err := store.Close(); err != nil {
		t.Fatal(err)
	}
	return store
}

func (s *site) status(context.Context) (api.Status, error) {
	primary, took := s.primary.Load().(string), 821.0
	status := api.Status{Cluster: "orders", Known: true, Open: true, Primary: primary, Warnings: []string{"run `holdfast backup verify`"},
		Failovers: []api.Phases{{At: time.Unix(18e8, 0), From: "frankfurt1", To: "frankfurt2", Planned: true, Opened: &took}}}
	for _, name := range []string{"a", "b"} {
		m := api.Member{Node: name, Answers: true, Role: api.RoleStandby, State: api.StateStreaming}
		if name == primary {
			m.Role, m.State = api.RolePrimary, api.StateOpen
		}
		status.Members = append(status.Members, m)
	}
	if primary != "a" { // the selected line moves down
		status.Members[0].Answers = false
	}
	return status, nil
}

func newSite(t *testing.T, length time.Duration) *site {
	testenv.SkipUnlessLong(t)
	s, store := &site{Browser: browsertest.Start(t), t: t}, record(t, length)
	s.primary.Store("a")
	s.src = Source{Status: s.status,
		History: func(_ context.Context, q history.Request) (history.Period, error) {
			if s.failing.Load() {
				return history.Period{}, errors.New("the agent has not answered")
			}
			p, err := store.Read(q)
			return history.Merge(q, p), err
		},
		Indexes: func(context.Context) (indexes.Report, error) {
			return indexes.Report{At: time.Now(), Servers: []string{"a", "b"}, Findings: []indexes.Finding{{Kind: indexes.Missing, Database: "shop", Table: "public.orders", Columns: []string{"email"},
				Bytes: 6e6, Evidence: "This statement reads about 150,000 rows.", Statement: "SELECT * FROM orders WHERE email = ?", SQL: []string{"CREATE INDEX CONCURRENTLY ON public.orders (email);"}}}}, nil
		}}
	ctx, stop := context.WithCancel(t.Context())
	url, err := Serve(ctx, "127.0.0.1:0", s.src)
	if err != nil {
		t.Fatal(err)
	}
	s.url, s.stop = url, stop
	return s
}

// await waits for a condition in JavaScript, and fails on any error of the page's own script.
func (s *site) await(condition string) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(s.t.Context(), 30*time.Second)
	defer cancel()
	err := wait.Until(ctx, 50*time.Millisecond, func() (holds bool) {
		s.Eval(`!document.querySelector("[aria-busy]") && Boolean(`+condition+`)`, &holds)
		return holds
	})
	for _, e := range s.Events {
		if e.Method == "Runtime.exceptionThrown" {
			s.t.Fatalf("the script failed: %s", e.Params)
		}
	}
	if err != nil {
		var text string
		s.Eval(`location.href + JSON.stringify([period?.from, period?.to]) + document.body.innerText`, &text)
		s.t.Fatalf("not true: %s\n%s", condition, text)
	}
}

func (s *site) do(statements string) { s.Eval("{"+statements+"}; 0", new(int)) }

func says(text string) string { return fmt.Sprintf("document.body.innerText.includes(%q)", text) }

// drag moves the mouse between two shares of an element's width.
func (s *site) drag(selector string, from, to float64) {
	var box struct{ Left, Top, Width float64 }
	s.Eval(fmt.Sprintf(`(e => (e.scrollIntoView({block: "center"}), e.getBoundingClientRect().toJSON()))(document.querySelector(%q))`, selector), &box)
	for i, kind := range []string{"mousePressed", "mouseMoved", "mouseReleased"} {
		s.Call("Input.dispatchMouseEvent", map[string]any{"type": kind, "x": box.Left + box.Width*[]float64{from, to, to}[i], "y": box.Top + 5, "button": "left", "clickCount": 1})
	}
}

func (s *site) press(key string) {
	event := map[string]any{"type": "keyDown", "key": key}
	if key == "Enter" {
		event["text"] = "\r"
	}
	s.Call("Input.dispatchKeyEvent", event)
}

// fits requires no sideways scrolling, and no request to another address.
func (s *site) fits(name string, width int) {
	s.t.Helper()
	s.await(fmt.Sprintf(`document.documentElement.scrollWidth <= %d && performance.getEntriesByType("resource").every(r => r.name.startsWith(location.origin + location.pathname))`, width))
	if dir := os.Getenv("HOLDFAST_SCREENSHOTS"); dir != "" {
		s.Screenshots(filepath.Join(dir, fmt.Sprint(name, width)), width)
	}
}

const (
	periodLength = "period.to - period.from"
	inView       = `(box => box.top >= 0 && box.bottom <= innerHeight)(document.activeElement.getBoundingClientRect())`
)

func TestPageKeepsSelectionAndFocus(t *testing.T) {
	s := newSite(t, time.Hour)
	s.Open(s.url, desktop, "light")
	s.await(says("CREATE INDEX CONCURRENTLY ON public.orders (email);"))
	s.do(`document.querySelector(".incidents a").focus(); getSelection().selectAllChildren([...document.querySelectorAll("#alarms code")].at(-1))`)
	s.primary.Store("b")
	s.await(`document.querySelector(".tier b").textContent == "b"`)
	s.do(`showHistory(true)`)
	s.await(`getSelection().toString() == "holdfast backup verify" && document.activeElement.matches(".incidents a")`)

	s.failing.Store(true)
	s.drag("#ranges a", 0.5, 0.5)
	s.await(says("The history could not be read: The agent has not answered."))
	s.failing.Store(false)
	s.drag("#ranges a:last-child", 0.5, 0.5)
	s.await(`document.querySelectorAll("canvas").length == 4`)
	s.stop()
	s.drag("#ranges a", 0.5, 0.5)
	s.await(says("The history could not be loaded") + " && " + says("This page is stale"))
}

func TestPageOfAYoungCluster(t *testing.T) {
	s := newSite(t, time.Hour)
	s.Open(s.url, phone, "light")
	s.await(periodLength + " < 3800 && " + says("Nothing was recorded from"))
	s.await(`[...document.querySelectorAll("#failovers td")].every(td => getComputedStyle(td).overflowWrap == "normal")`)
	s.await(`/A lock of hour 0.*Plan before.*Plan after.*Just before.*Effect:.*Next step:.*Plans that changed: 1/s.test(byID("history").innerText)`)
	s.fits("young", phone)
	s.drag("#plot .u-over", 0.995, 0.995)
	s.await(periodLength + ` < 400 && ` + periodLength + ` > 290 && periodOf(location.search).to <= Date.now() / 1000`)
	s.do(`go("?from=" + (period.to - period.to % 60 - 610) + "&to=" + (period.to - 300))`)
	s.await(says("Statements are counted by the minute"))
}

func TestPageWithAHistoryOfDays(t *testing.T) {
	s := newSite(t, 3*24*time.Hour)
	for _, width := range []int{phone, desktop} {
		s.Open(s.url+"?last=7d", width, map[int]string{phone: "dark", desktop: "light"}[width])
		s.await(says("15 incidents") + " && " + says("26 earlier") + " && " + says("10 milder") + ` && byID("history").getBoundingClientRect().top < 50`)
		s.await(`Math.abs(document.querySelector(".marks").getBoundingClientRect().left - mainChart().over.getBoundingClientRect().left) < 2`)
		s.fits("days", width)
	}
	s.drag(".incidents-lane a:nth-child(9)", 0.5, 0.5)
	const ninth = `document.activeElement.innerText.includes("A lock of hour 40.") && ` + inView
	s.await(ninth)
	var shared string
	s.Eval("location.href", &shared)
	s.Open(shared, phone, "light")
	s.await(ninth)

	s.do(`byID("from").value = inputText(period.from - 3600); byID("to").value = inputText(period.from); byID("to").focus(); window.wanted = period.from`)
	s.press("Enter")
	s.await(periodLength + " == 3600 && period.to == wanted")
	s.do(`byID("plot").focus()`)
	s.press("ArrowLeft")
	s.await("period.to == wanted - 1800")
	s.press("+")
	s.await(periodLength + ` == 1800 && document.activeElement.id == "plot" && byID("to").valueAsNumber == 1000 * period.to`)
}

func TestSnapshotZooms(t *testing.T) {
	s := newSite(t, 25*time.Hour)
	status, _ := s.status(t.Context())
	var page strings.Builder
	file := filepath.Join(t.TempDir(), "status.html")
	if err := errors.Join(Write(t.Context(), &page, status, s.src, time.Now()), os.WriteFile(file, []byte(page.String()), 0o600)); err != nil {
		t.Fatal(err)
	}
	s.stop()
	s.Open("file://"+file, desktop, "light")
	s.await(periodLength + " == 86400 && plots.step == 60 && " + says("A lock of hour 20.") + " && " + says("missing: public.orders (email)"))
	s.drag("#plot .u-over", 0.75, 0.999)
	s.await(periodLength + " < 22000 && !" + says("A lock of hour 20.") + " && " + says("A lock of hour 5."))
	s.fits("snapshot", desktop)
	s.drag(".incidents-lane a:nth-child(2)", 0.5, 0.5)
	s.await(periodLength + ` == 180 && document.activeElement.innerText.includes("A lock of hour 5.") && ` + inView)
	s.drag("#zoomed a", 0.5, 0.5)
	s.await(periodLength + " == 86400")
}
