package archtest

import (
	"flag"
	"fmt"
	"html"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

var rewrite = flag.Bool("rewrite", false, "draw docs/img/failover.svg from the table in docs/benchmarks.md")

// downtimeRow matches a row of the failover table: the client, the setup, and the median in seconds.
var downtimeRow = regexp.MustCompile(`(?m)^\|([^|]*)\| ([^|]+) \| \d+ \| ([\d.]+) s \(`)

// TestFailoverChart fails if the table is measured again and its chart is not drawn again.
func TestFailoverChart(t *testing.T) {
	const file = "../../docs/img/failover.svg"
	page, err := os.ReadFile("../../docs/benchmarks.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "\n## Failover\n")
	section, _, _ = strings.Cut(section, "\n#")
	rows := downtimeRow.FindAllStringSubmatch(section, -1)
	if len(rows) < 2 {
		t.Fatalf("the failover table has %d rows", len(rows))
	}
	want := drawDowntimes(rows)
	if *rewrite {
		if err := os.WriteFile(file, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	if have, _ := os.ReadFile(file); string(have) != want {
		t.Error("the chart differs from the table: run go test ./internal/archtest -run TestFailoverChart -rewrite")
	}
}

// drawDowntimes draws one bar for each row, and a heading where the client changes.
func drawDowntimes(rows [][]string) string {
	const width, left, longestBar, pitch = 760, 300, 390, 28
	seconds, longest := make([]float64, len(rows)), 0.0
	for i, row := range rows {
		seconds[i], _ = strconv.ParseFloat(row[3], 64)
		longest = max(longest, seconds[i])
	}
	var body strings.Builder
	y := 30
	fmt.Fprintf(&body, `<text x="16" y="%d" font-size="16" font-weight="600">Time without a write after the primary loses power (median, simulated hosts)</text>`+"\n", y)
	for i, row := range rows {
		if client := strings.TrimSpace(row[1]); client != "" {
			y += pitch + 10
			fmt.Fprintf(&body, `<text x="16" y="%d" font-weight="600">%s</text>`+"\n", y, html.EscapeString(client))
		}
		y += pitch
		setup, colour, length := strings.ReplaceAll(row[2], "`", ""), "#8c959f", longestBar*seconds[i]/longest
		if strings.HasPrefix(setup, "holdfast") {
			colour = "#0969da"
		}
		fmt.Fprintf(&body, `<text x="16" y="%d">%s</text><rect x="%d" y="%d" width="%.1f" height="18" fill="%s"/><text x="%.0f" y="%[1]d">%[8]s s</text>`+"\n",
			y, html.EscapeString(setup), left, y-14, length, colour, left+length+8, row[3])
	}
	return fmt.Sprintf(`<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 %d %d" width="%[1]d" font-family="Helvetica, Arial, sans-serif" font-size="14" fill="#1f2328">`+
		"\n"+`<rect width="100%%" height="100%%" fill="#fff"/>`+"\n%[3]s</svg>\n", width, y+20, body.String())
}
