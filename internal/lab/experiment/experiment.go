// Package experiment defines measurements and faults, the write load that they share,
// and how its evidence is judged. Subpackages implement them.
package experiment

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"sort"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// Params tell one group of cells from another; they stand in run.json.
type Params map[string]any

// Label is the params in a progress line.
func (p Params) Label() string {
	names := make([]string, 0, len(p))
	for n := range p {
		names = append(names, n)
	}
	sort.Strings(names)
	var b strings.Builder
	for _, n := range names {
		switch n {
		case "clients", "via", "readers", "flush_times", "lag_ms", "standbys", "order", "ways", "promote", "target", "archive", "interval_ms", "size_mb", "bucket_ms", "script":
			fmt.Fprintf(&b, " %s=%v", n, p[n])
		case "workload":
			if p[n] == "tpcb-like" {
				b.WriteString(" tpcb-like")
			}
		}
	}
	return b.String()
}

// Env is what a cell runs in.
type Env struct {
	System setup.System
	Kind   setup.Kind
	Client place.Host // where the driver and other clients run; it never loses power
	Facts  place.Facts
	Disk   string           // the named disk of the setup's hosts
	Volume place.VolumeKind // of the setup's disks
	Binary string           // of this program, for what it runs on hosts
	Dir    string           // the run folder
	Key    string           // names the cell's files within it
	Seed   uint64
	Spec   config.Experiment
	Params Params
	Live   func(text string)             // what is going on right now
	Trace  func(format string, a ...any) // for the lab's log

	TimeoutFactor float64 // multiplies deadlines; 0 means 1
}

// Experiment is an entry of the catalog. An error of Run is a failure of the
// lab: the cell's verdict is then unknown, and the setup is deployed anew.
type Experiment interface {
	Name() string
	About() string
	// Keys lists the study keys that it uses, beside experiment, setups, disks and repeat.
	Keys() []string
	// Requires lists what a group needs of the place.
	Requires(spec config.Experiment, p Params) []place.Capability
	// Groups lists the params of the groups of cells that spec asks for on a
	// setup of that kind; none if it does not fit.
	Groups(spec config.Experiment, on setup.Kind) []Params
	Estimate(spec config.Experiment, p Params) time.Duration
	// NeedsDatabase says whether the setup's servers must run.
	NeedsDatabase() bool
	// Run returns cells with metrics and verdict; who runs it adds what they
	// have in common (setup, disk, repetition, versions).
	Run(ctx context.Context, env Env) ([]result.Cell, error)
}

// MaxDiscarded is how often a measurement is repeated that came out invalid. What
// decides is its steadiness, never its figure; every attempt is told beside it.
const MaxDiscarded = 2

// Skipped is the verdict of a cell that could not be measured for a reason that
// is nobody's failure; it goes to the run's list of skipped ones.
const Skipped = "skipped"

// Seconds converts a study's value.
func Seconds(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }

// OrDefault is v, or def where the study names none.
func OrDefault(v, def float64) float64 {
	if v == 0 {
		return def
	}
	return v
}

// ErrSpent accompanies cells whose setup must not be used for another one.
var ErrSpent = errors.New("the setup must be redeployed")

// Millis converts a duration for a metric.
func Millis(d time.Duration) float64 { return float64(d.Microseconds()) / 1000 }

// LastLines joins the last n lines of a program's output.
func LastLines(s string, n int) string {
	lines := strings.Split(strings.TrimSpace(s), "\n")
	return strings.Join(lines[max(0, len(lines)-n):], " / ")
}

// ArchiveDeploySeconds estimates a deployment with its first backup, and a small restore.
const ArchiveDeploySeconds = 10

// As returns the setup as a T, or an error if it does not implement T.
func As[T any](env Env) (T, error) {
	v, ok := env.System.(T)
	if !ok {
		return v, fmt.Errorf("setup %s does not support %s: it is no %v", env.Kind.Name, env.Spec.Experiment, reflect.TypeFor[T]())
	}
	return v, nil
}

// Primary returns the host of the setup's primary.
func (e Env) Primary() (place.Host, error) {
	c, err := As[setup.Cluster](e)
	if err != nil {
		return nil, err
	}
	return c.Primary(), nil
}

// Hosts returns the hosts of the primary and its standbys.
func (e Env) Hosts() []place.Host {
	c, ok := e.System.(setup.Cluster)
	if !ok {
		return nil
	}
	return append([]place.Host{c.Primary()}, c.Standbys()...)
}

// Timeout scales a deadline for the place.
func (e Env) Timeout(d time.Duration) time.Duration { return setup.Scale(d, e.TimeoutFactor) }

// Within limits ctx to the scaled deadline.
func (e Env) Within(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	return setup.Within(ctx, e.Timeout(d))
}
