package backup

import (
	"math"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
)

// BenchmarkPageCheck compares pgbench's throughput with and without a scheduled page check at the
// default rate. All three members share this machine.
//
//	go test ./internal/e2e/backup -run '^$' -bench PageCheck -benchtime 1x
func BenchmarkPageCheck(b *testing.B) {
	c := clustertest.Start(b, clustertest.Patient)
	pgbench := func(args ...string) []byte {
		out, err := exec.CommandContext(b.Context(), filepath.Join(c.BinDir, "pgbench"), append(args, c.Primary().AppDSN())...).CombinedOutput()
		if err != nil {
			b.Fatalf("%v: %s", err, out)
		}
		return out
	}
	schedule := regexp.MustCompile(`(?s)\npage_check:.*|$`)
	configure := func(every string) {
		for _, n := range c.Nodes {
			n.EditConfig(func(text string) string {
				return text[:schedule.FindStringIndex(text)[0]] + "\npage_check:\n  every: " + every + "\n"
			})
			n.MustRun("config", "reload")
		}
	}
	tps := func(every string) float64 {
		configure(every)
		pgbench("-n", "-c", "8", "-M", "prepared", "-T", "1") // the checks notice the load
		n, _ := strconv.ParseFloat(string(regexp.MustCompile(`tps = ([\d.]+)`).FindSubmatch(pgbench("-n", "-c", "8", "-M", "prepared", "-T", "3"))[1]), 64)
		return n
	}
	pgbench("-i", "-s", "25", "-I", "dtGvp")
	configure("1s")
	c.Await("checks that are past the catalogs", func(s api.Status) bool {
		return !slices.ContainsFunc(s.Members, func(m api.Member) bool { return m.Pages == nil || m.Pages.Done < 30<<20 })
	})
	const rounds = 9
	var on, off, sum, squares float64
	for range rounds { // this order cancels a drift
		off1, on1, on2, off2 := tps("off"), tps("24h"), tps("24h"), tps("off")
		cost := 100 * (1 - (on1+on2)/(off1+off2))
		on, off, sum, squares = on+on1+on2, off+off1+off2, sum+cost, squares+cost*cost
	}
	for _, m := range c.AwaitHealthy().Members {
		b.Logf("%s: %+v", m.Node, *m.Pages)
		if m.Pages.Found > 0 || m.Pages.Checks > 0 {
			b.Errorf("%s has reported damage, or its check has not lasted for all rounds", m.Node)
		}
	}
	b.ReportMetric(off/rounds/2, "tps-off")
	b.ReportMetric(on/rounds/2, "tps-on")
	b.ReportMetric(sum/rounds, "%-cost")
	b.ReportMetric(math.Sqrt((squares-sum*sum/rounds)/(rounds-1)/rounds), "%-standard-error")
}
