package report_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/lab/report"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/testutil/browsertest"
	"github.com/holdfast-db/holdfast/internal/testutil/resulttest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestInBrowser shares one Chromium among its subtests. With HOLDFAST_SCREENSHOTS=DIR they leave
// pictures there.
func TestInBrowser(t *testing.T) {
	testenv.SkipUnlessLong(t)
	b := browsertest.Start(t)
	run := func(name string, test func(*testing.T, *browsertest.Browser)) {
		t.Run(name, func(t *testing.T) {
			b.T = t
			test(t, b)
		})
		b.T = t
	}
	run("page", testPage)
	run("states", testStates)
	run("link to a cell", testLinkOpensItsCell)
	run("link to a row", testLinkOpensItsRow)
	run("cell", testCell)
	run("print", testPrint)
}

// testPage opens the page from a file in both schemes and at two widths.
func testPage(t *testing.T, b *browsertest.Browser) {
	file := writePage(t, html(t, resulttest.Sample(20260314, 6))) // few enough cells for them all to be in sight
	for _, width := range []int{400, 1400} {
		for _, scheme := range []string{"light", "dark"} {
			t.Run(fmt.Sprintf("%s at %d", scheme, width), func(t *testing.T) {
				b.T = t
				b.Open(file, width, scheme)
				checkPage(t, b, file, width)
				if dir := os.Getenv("HOLDFAST_SCREENSHOTS"); dir != "" {
					b.Screenshots(filepath.Join(dir, fmt.Sprintf("%s-%d", scheme, width)), width)
				}
			})
			b.T = t
		}
	}
}

// testStates opens runs in other states, and one whose words are too
// long for any line, where the room is least.
func testStates(t *testing.T, b *browsertest.Browser) {
	runs := variants()
	long := resulttest.Sample(1, 1)
	word := strings.Repeat("unbreakable", 30)
	long.Study, long.Command, long.Environment[word] = word, word, word
	long.Comparisons[0].A, long.Skipped[0].Why = word, word
	for i := range long.Cells {
		c := &long.Cells[i]
		c.Setup += word
		c.Why, c.Recovery = word, word
		for j := range c.Events {
			c.Events[j].What = word
		}
	}
	runs["long"] = long
	for _, name := range []string{"empty", "interrupted", "failed", "mixed", "odd", "selftest", "long"} {
		t.Run(name, func(t *testing.T) {
			b.T = t
			file := writePage(t, html(t, runs[name]))
			b.Open(file, 400, "light")
			checkPage(t, b, file, 400)
			if dir := os.Getenv("HOLDFAST_SCREENSHOTS"); dir != "" {
				b.Screenshots(filepath.Join(dir, name), 400)
			}
		})
		b.T = t
	}
}

func checkPage(t *testing.T, b *browsertest.Browser, file string, width int) {
	t.Helper()
	var m struct {
		Page, View int
		Outside    []string
		Tiny       []string
	}
	// Whatever sticks out must be within something that scrolls or clips.
	b.Eval(`(() => {
		const view = document.documentElement.clientWidth, outside = [], tiny = [];
		for (const e of document.querySelectorAll('main *')) {
			if (e.closest('.scroll') && !e.matches('.scroll') || e.closest('svg svg')) continue;
			if (!e.checkVisibility()) continue;
			const r = e.getBoundingClientRect();
			if (r.width && (r.right > view + 1 || r.left < -1)) outside.push(e.tagName + '.' + (e.getAttribute('class') || '') + ' ' + e.textContent.slice(0, 40) + ' ' + r.left + '-' + r.right);
			if (e.tagName !== 'svg' && e.children.length === 0 && e.textContent.trim() && parseFloat(getComputedStyle(e).fontSize) < 10.5) tiny.push(e.tagName + ' ' + e.textContent.slice(0, 40));
		}
		return {page: document.documentElement.scrollWidth, view, outside: outside.slice(0, 10), tiny: tiny.slice(0, 10)};
	})()`, &m)
	if m.Page > width || m.View != width {
		t.Errorf("the page is %d px wide in a view of %d, want %d", m.Page, m.View, width)
	}
	for _, o := range m.Outside {
		t.Errorf("sticks out at %d px: %s", width, o)
	}
	for _, o := range m.Tiny {
		t.Errorf("too small to read: %s", o)
	}
	for _, e := range b.Events {
		switch e.Method {
		case "Network.requestWillBeSent":
			var p struct{ Request struct{ URL string } }
			browsertest.Unmarshal(t, e.Params, &p)
			if p.Request.URL != "file://"+file && !strings.HasPrefix(p.Request.URL, "data:") {
				t.Errorf("the page asked for %s", p.Request.URL)
			}
		case "Log.entryAdded", "Runtime.exceptionThrown", "Runtime.consoleAPICalled":
			t.Errorf("the browser complains: %s", e.Params)
		}
	}
}

// testLinkOpensItsCell follows a link into a closed <details>.
func testLinkOpensItsCell(t *testing.T, b *browsertest.Browser) {
	file := writePage(t, html(t, resulttest.Sample(20260314, 20)))
	b.Open(file+"#cell-pg-any1-local-nvme-power-off-r17", 1400, "light")
	var visible bool
	b.Eval(`document.getElementById('cell-pg-any1-local-nvme-power-off-r17').checkVisibility()`, &visible)
	if !visible {
		t.Error("a link to a cell does not show it")
	}
}

// testLinkOpensItsRow follows a link to one measurement in a closed list.
func testLinkOpensItsRow(t *testing.T, b *browsertest.Browser) {
	file := writePage(t, html(t, resulttest.Sample(20260314, 2)))
	for _, id := range []string{"cell-pg-any1-local-nvme-commit-clients8-r3", "cell-disk-local-nvme-flush-patternappend-callfsync-r1", "cell-pg-any1-local-nvme-round-trip-r1"} {
		b.Open(file+"#"+id, 400, "dark")
		var at struct{ There, Visible bool }
		b.Eval(`(e => ({there: !!e, visible: !!e && e.checkVisibility()}))(document.getElementById('`+id+`'))`, &at)
		if !at.There || !at.Visible && !strings.Contains(id, "flush") { // an anchor in a table has no extent
			t.Errorf("a link to %s does not show it (there: %v)", id, at.There)
		}
	}
}

// testCell opens the pages of one fault and of one measurement.
func testCell(t *testing.T, b *browsertest.Browser) {
	run := resulttest.Sample(20260314, 6)
	for _, id := range []string{"cell-pg-any1-local-nvme-power-off-lag1500-r2", "cell-pg-any1-local-nvme-commit-clients8-r3", "cell-disk-cloud-volume-flush-patternappend-callfsync-r1"} {
		var page bytes.Buffer
		if err := report.HTMLCell(&page, run, id); err != nil {
			t.Fatal(err)
		}
		file := writePage(t, page.String())
		for _, width := range []int{400, 1400} {
			for _, scheme := range []string{"light", "dark"} {
				t.Run(fmt.Sprintf("%s, %s at %d", id, scheme, width), func(t *testing.T) {
					b.T = t
					b.Open(file, width, scheme)
					checkPage(t, b, file, width)
					if dir := os.Getenv("HOLDFAST_SCREENSHOTS"); dir != "" {
						b.Screenshots(filepath.Join(dir, fmt.Sprintf("%s-%s-%d", id, scheme, width)), width)
					}
				})
				b.T = t
			}
		}
	}
}

// TestRealRunInBrowser opens the run that HOLDFAST_RUN names, to be looked at.
func TestRealRunInBrowser(t *testing.T) {
	dir := os.Getenv("HOLDFAST_RUN")
	if dir == "" {
		testenv.SkipNotApplicable(t, "HOLDFAST_RUN names no run folder")
	}
	run, err := result.Read(dir)
	if err != nil {
		t.Fatal(err)
	}
	file := writePage(t, html(t, run))
	b := browsertest.Start(t)
	for _, width := range []int{400, 1400} {
		for _, scheme := range []string{"light", "dark"} {
			b.Open(file, width, scheme)
			checkPage(t, b, file, width)
			if shots := os.Getenv("HOLDFAST_SCREENSHOTS"); shots != "" {
				b.Screenshots(filepath.Join(shots, fmt.Sprintf("real-%s-%d", scheme, width)), width)
			}
		}
	}
}

// testPrint makes a PDF of the page.
func testPrint(t *testing.T, b *browsertest.Browser) {
	file := writePage(t, html(t, resulttest.Sample(20260314, 20)))
	b.Open(file, 1400, "dark")
	var out struct{ Data json.RawMessage }
	browsertest.Unmarshal(t, b.Call("Page.printToPDF", map[string]any{"printBackground": false, "paperWidth": 8.27, "paperHeight": 11.69}), &out)
	if len(out.Data) < 20_000 {
		t.Errorf("the PDF has %d bytes", len(out.Data))
	}
	b.Call("Emulation.setEmulatedMedia", map[string]any{"media": "print", "features": []map[string]string{{"name": "prefers-color-scheme", "value": "dark"}}})
	b.Call("Emulation.setDeviceMetricsOverride", map[string]any{"width": 1032, "height": 700, "deviceScaleFactor": 1, "mobile": false}) // A4 across, less margins
	var wide struct {
		Page   int
		Colour string
	}
	b.Eval(`({page: document.documentElement.scrollWidth, colour: getComputedStyle(document.body).backgroundColor})`, &wide)
	if wide.Page > 1032 {
		t.Errorf("on paper the page is %d px wide, A4 across holds 1032", wide.Page)
	}
	if wide.Colour != "rgb(255, 255, 255)" {
		t.Errorf("on paper the background is %s", wide.Colour)
	}
}

// writePage puts a page where a browser can open it.
func writePage(t *testing.T, html string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "report.html")
	if err := os.WriteFile(file, []byte(html), 0o600); err != nil {
		t.Fatal(err)
	}
	return file
}
