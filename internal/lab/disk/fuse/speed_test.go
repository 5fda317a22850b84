package fuse_test

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/measure/stats"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func median(v []float64) float64 {
	v = slices.Sorted(slices.Values(v))
	return (v[len(v)/2] + v[(len(v)-1)/2]) / 2
}

func pgbench(t testing.TB, p *postgres, args ...string) string {
	t.Helper()
	return p.Run("pgbench", append(args, p.DSN())...)
}

var tpsLine = regexp.MustCompile(`tps = ([0-9.]+)`)

func tps(t testing.TB, p *postgres, clients, seconds int) float64 {
	t.Helper()
	out := pgbench(t, p, "-N", "-n", "-c", strconv.Itoa(clients), "-T", strconv.Itoa(seconds))
	m := tpsLine.FindStringSubmatch(out)
	if m == nil {
		t.Fatalf("pgbench says no tps:\n%s", out)
	}
	v, err := strconv.ParseFloat(m[1], 64)
	must(t, err)
	return v
}

// BenchmarkOverhead measures what the simulation itself costs. It alternates between Postgres with
// fsync on a simulated disk without latency, and Postgres without fsync on the plain file system.
// Run it with -benchtime 40x.
func BenchmarkOverhead(b *testing.B) {
	d := mount(b, "null", "lose-all")
	dir := b.TempDir()
	must(b, os.Chmod(dir, 0o755))
	plain, disk := newPostgres(b, dir), newPostgres(b, d.mnt)
	plain.start("fsync=off", "max_wal_size=4GB")
	disk.start("fsync=on", "max_wal_size=4GB")
	for _, p := range []*postgres{plain, disk} {
		pgbench(b, p, "-i", "-s", "10", "-q")
		p.Exec("checkpoint")
		tps(b, p, 8, 4) // every page was changed once since the checkpoint
	}
	for _, clients := range []int{1, 8} {
		b.Run(fmt.Sprintf("clients=%d", clients), func(b *testing.B) {
			rates, order := map[*postgres][]float64{}, []*postgres{plain, disk}
			for b.Loop() {
				for _, p := range order {
					rates[p] = append(rates[p], tps(b, p, clients, 1))
				}
				slices.Reverse(order)
			}
			ratio := stats.RatioPaired(rates[disk], rates[plain], 0.95, 1)
			b.ReportMetric(ratio.Point, "of-plain")
			b.Logf("%.0f against %.0f tps, ratio %.3f (%.3f to %.3f)", median(rates[disk]), median(rates[plain]), ratio.Point, ratio.Lo, ratio.Hi)
		})
	}
}

// TestCutIsFast measures power cuts under load: from the request until nothing
// can be written any more, and until the disk is back.
func TestCutIsFast(t *testing.T) {
	testenv.SkipUnlessBench(t)
	d := mount(t, "local-nvme", "lose-all")
	p := newPostgres(t, d.mnt)
	p.start()
	p.Exec("create table acks (id bigint primary key)")
	var cuts, ons []float64
	for cut := range 7 {
		stop := make(chan struct{})
		wait := p.load(int64(cut)*1e6, stop)
		time.Sleep(150 * time.Millisecond) // the load itself
		began := time.Now()
		_, err := d.Cut(d.ctx())
		must(t, err)
		cuts = append(cuts, time.Since(began).Seconds()*1000)
		p.Kill()
		close(stop)
		wait()
		began = time.Now()
		_, err = d.On(d.ctx())
		must(t, err)
		ons = append(ons, time.Since(began).Seconds()*1000)
		p.start()
	}
	t.Logf("cut: median %.1f ms, worst %.1f; on: median %.1f ms, worst %.1f", median(cuts), slices.Max(cuts), median(ons), slices.Max(ons))
	if m := median(cuts) + median(ons); m > 50 {
		t.Errorf("a power cycle takes %.1f ms, want under 50", m)
	}
}
