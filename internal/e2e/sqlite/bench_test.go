package sqlite

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"
)

// BenchmarkFailover measures the time from a power cut to the next commit to every file.
func BenchmarkFailover(b *testing.B) {
	for name, files := range map[string][]string{"one-file": fourFiles[:1], "four-files": fourFiles} {
		b.Run(name, func(b *testing.B) {
			f := onS3For(b).fleet(files...)
			f.start(2)
			var total, worst time.Duration
			for b.Loop() {
				old, began := f.primary(nil), time.Now()
				powerOn := f.powerCut(old)
				f.primary(old)
				gap := time.Unix(0, f.commit().at).Sub(began)
				total, worst = total+gap, max(worst, gap)
				powerOn()
				f.ready()
			}
			b.ReportMetric(total.Seconds()/float64(b.N), "mean-s")
			b.ReportMetric(worst.Seconds(), "worst-s")
		})
	}
}

// BenchmarkBucketOutage measures what an outage of 72 s does to an application that commits ten times a second.
func BenchmarkBucketOutage(b *testing.B) {
	for name, promises := range map[string]bool{"lease-only": false, "peer-address": true} {
		b.Run(name, func(b *testing.B) {
			f := onS3For(b).fleet("app.db")
			f.promises = promises
			primary := f.start(2)[0]
			var worst time.Duration
			for b.Loop() {
				worst = max(worst, f.outage(72*time.Second, nothing))
				f.ready()
			}
			b.ReportMetric(worst.Seconds(), "longest-gap-s")
			b.ReportMetric(float64(strings.Count(primary.output(), "failed commit")), "failed-commits")
			b.ReportMetric(float64(strings.Count(primary.output(), "application started")-1), "restarts")
		})
	}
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
		for name, hosts := range map[string]int{"restart": 1, "handover": 2, "reload": 1} {
			b.Run(fmt.Sprint(latency, "/", name), func(b *testing.B) {
				f := onS3For(b).fleet("app.db")
				f.startLarge(hosts, 2)
				f.setLatency(latency)
				var total time.Duration
				for b.Loop() {
					time.Sleep(2*time.Second + rand.N(time.Second)) // out of step with the heartbeats
					old, last := f.primary(nil), f.commit()
					if name == "reload" {
						old.run(0, "Restarted", "reload", old.db)
					} else {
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
