package experiment

import (
	"maps"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// tunedSecondsPerMB estimates the time to create, upload and restore a database.
const tunedSecondsPerMB = 0.12

// Tuned repeats each group for every interval_ms, size_mb and bucket_ms of the study, if the setup is Tunable.
func Tuned(spec config.Experiment, on setup.Kind, groups []Params) (all []Params) {
	if !setup.Implements[setup.Tunable](on) {
		return groups
	}
	intervals, sizes := spec.IntervalMs, spec.SizeMB
	if len(intervals) == 0 {
		intervals = []int{int(on.ArchiveInterval.Milliseconds())}
	}
	if len(sizes) == 0 {
		sizes = []int{0}
	}
	for _, group := range groups {
		for _, interval := range intervals {
			for _, size := range sizes {
				p := maps.Clone(group)
				p["interval_ms"] = interval
				if size > 0 {
					p["size_mb"] = size
				}
				all = append(all, withBucketDelays(p, spec.BucketMs)...)
			}
		}
	}
	return all
}

func withBucketDelays(group Params, delays []int) (all []Params) {
	if len(delays) == 0 {
		return []Params{group}
	}
	for _, ms := range delays {
		p := maps.Clone(group)
		if ms > 0 {
			p["bucket_ms"] = ms
		}
		all = append(all, p)
	}
	return all
}

// Tuning returns the settings that Tuned gave the group.
func (p Params) Tuning() setup.Tuning {
	interval, _ := p["interval_ms"].(int)
	size, _ := p["size_mb"].(int)
	delay, _ := p["bucket_ms"].(int)
	return setup.Tuning{Interval: time.Duration(interval) * time.Millisecond, SizeMB: size, BucketDelay: time.Duration(delay) * time.Millisecond}
}

// TuningTime estimates what the group's size_mb adds to a cell.
func (p Params) TuningTime() time.Duration {
	return Seconds(tunedSecondsPerMB * float64(p.Tuning().SizeMB))
}
