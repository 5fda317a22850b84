package sqlite

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
)

// BenchmarkFailover measures the time from a power cut to the next commit to every file, and the age of the oldest lost commit.
func BenchmarkFailover(b *testing.B) {
	for name, files := range map[string][]string{"one-file": fourFiles[:1], "four-files": fourFiles} {
		b.Run(name, func(b *testing.B) {
			f := onS3For(b).fleet(files...)
			if len(files) == 1 { // it commits every 20 ms
				f.command = func(h *host) string { return strings.TrimPrefix(h.writer(), "--exec=") }
			}
			f.start(2)
			var total, worst, totalLoss, worstLoss time.Duration
			for b.Loop() {
				time.Sleep(rand.N(time.Second)) // out of step with the uploads
				old, began, earlier := f.primary(nil), time.Now(), len(f.commits())
				powerOn := f.powerCut(old)
				rows := setOf(f.primary(old).rows())
				gap := time.Unix(0, f.commit().at).Sub(began)
				total, worst = total+gap, max(worst, gap)
				var loss time.Duration
				for _, c := range slices.Backward(f.commits()[:earlier]) {
					if rows[c.value] {
						break
					}
					loss = began.Sub(time.Unix(0, c.at))
				}
				totalLoss, worstLoss = totalLoss+loss, max(worstLoss, loss)
				powerOn()
				f.ready()
			}
			b.ReportMetric(total.Seconds()/float64(b.N), "mean-s")
			b.ReportMetric(worst.Seconds(), "worst-s")
			b.ReportMetric(totalLoss.Seconds()*1000/float64(b.N), "mean-lost-ms")
			b.ReportMetric(worstLoss.Seconds()*1000, "worst-lost-ms")
		})
	}
}

// BenchmarkBucketOutage measures what an outage of 72 s does to an application that commits ten times a second.
func BenchmarkBucketOutage(b *testing.B) {
	f := onS3For(b).fleet("app.db")
	primary := f.start(2)[0]
	var worst time.Duration
	for b.Loop() {
		worst = max(worst, f.outage(72*time.Second, nothing))
		f.ready()
	}
	b.ReportMetric(worst.Seconds(), "longest-gap-s")
	b.ReportMetric(float64(strings.Count(primary.output(), "failed commit")), "failed-commits")
	b.ReportMetric(float64(primary.starts()-1), "restarts")
}

// BenchmarkIdleCost counts the requests of an idle primary at --interval 10s, five minutes at a time.
func BenchmarkIdleCost(b *testing.B) {
	a := onS3For(b).host().insert("a").replicate("--interval", "10s", idleApplication).healthy()
	var requests meter
	a.filter(requests.count)
	for b.Loop() {
		time.Sleep(5 * time.Minute)
	}
	b.ReportMetric(requests.dollarsPerMonth(b.Elapsed()), "$/month")
}

// BenchmarkDeploy measures the longest time between two commits when a primary restarts. The difference between two latencies gives the round trips.
func BenchmarkDeploy(b *testing.B) {
	for _, latency := range []time.Duration{30 * time.Millisecond, 150 * time.Millisecond, 300 * time.Millisecond} {
		for name, hosts := range map[string]int{"restart": 1, "handover": 2, "promote": 2, "reload": 1} {
			b.Run(fmt.Sprint(latency, "/", name), func(b *testing.B) {
				f := onS3For(b).fleet("app.db")
				f.startLarge(hosts, 2)
				f.setLatency(latency)
				var total time.Duration
				for b.Loop() {
					time.Sleep(2*time.Second + rand.N(time.Second)) // out of step with the heartbeats
					old, last := f.primary(nil), f.commit()
					switch name {
					case "reload":
						old.run(0, "Restarted", "reload", old.db)
					case "promote":
						f.primaryFirst()[1].promote("--planned")
					default:
						old.stop()
						f.launch(old)
					}
					f.await("the next application", func() bool { return f.commit().pid != last.pid })
					total += f.longestGap(last)
					f.settle()
				}
				b.ReportMetric(total.Seconds()/float64(b.N), "mean-s")
			})
		}
	}
}
