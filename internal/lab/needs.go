package lab

import (
	"cmp"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// For the estimate only.
const (
	deployTime   = 8 * time.Second         // to bring a setup up
	switchTime   = 2500 * time.Millisecond // to stop one setup and start another
	loadPerScale = 500 * time.Millisecond  // to load pgbench's tables again for each turn
	bootTime     = 45 * time.Second        // to power a real or virtual server off and on
)

// Disk space, with a margin: a data directory with its WAL, and each unit of pgbench's scale.
const (
	bytesPerHost   = 512 << 20
	bytesPerScale  = 32 << 20
	bytesPerSizeMB = 6 << 20 // Litestream keeps up to three copies, before and after a promotion
)

// pending returns the cells that the place can run and that run, which may be nil, lacks.
func (p *Plan) pending(run *result.Run) []planned {
	have := done(cmp.Or(run, &result.Run{}))
	return slices.DeleteFunc(slices.Clone(p.cells), func(c planned) bool { return c.skip != "" || have[c.number] })
}

// Pending counts the cells that are left to run. run is nil for a new run.
func (p *Plan) Pending(run *result.Run) int { return len(p.pending(run)) }

// position counts the cells that the place can run: those up to the one at index i, and all.
func (p *Plan) position(i int) (n, total int) {
	for j, c := range p.cells {
		if c.skip == "" {
			total++
			if j <= i {
				n++
			}
		}
	}
	return n, total
}

// Needs returns what the pending cells ask of the place. run is nil for a new run.
func (p *Plan) Needs(run *result.Run) place.Needs {
	cells := p.pending(run)
	scales := map[config.Setup]int{}
	var tuned uint64 // only the running deployment has this data
	for _, c := range cells {
		tuned = max(tuned, uint64(c.params.Tuning().SizeMB)*bytesPerSizeMB)
		scale, _ := c.params["scale"].(int)
		megabytes, _ := c.params["megabytes"].(int)
		scales[c.setup] = max(scales[c.setup], cmp.Or(scale, megabytes/16))
	}
	n := place.Needs{Duration: p.estimate(cells, scales)}
	seen := map[config.Setup]bool{}
	for _, c := range cells {
		n.Uses = append(n.Uses, c.requires()...)
		if seen[c.setup] {
			continue
		}
		seen[c.setup] = true
		specs := hostSpecs(c, p.Seed)
		n.Deployments = append(n.Deployments, specs)
		space := bytesPerHost + uint64(scales[c.setup])*bytesPerScale
		n.HostSpace = max(n.HostSpace, space)
		n.Space += uint64(countDisks(specs)) * space
		n.Postgres = n.Postgres || c.kind.Engine == setup.Postgres && slices.Contains(c.requires(), place.CanRun)
		n.Packages = append(n.Packages, c.kind.Packages()...)
	}
	n.HostSpace, n.Space = n.HostSpace+tuned, n.Space+tuned
	slices.Sort(n.Uses)
	slices.Sort(n.Packages)
	n.Uses, n.Packages = slices.Compact(n.Uses), slices.Compact(n.Packages)
	return n
}

func (p *Plan) estimate(cells []planned, scales map[config.Setup]int) (d time.Duration) {
	deployed := map[config.Setup]bool{}
	var last config.Setup
	for _, c := range cells {
		switch {
		case c.setup == last:
		case !p.offers.Concurrent:
			d += deployTime + time.Duration(scales[c.setup])*loadPerScale
		case deployed[c.setup]:
			d += switchTime
		default:
			d += deployTime
		}
		last, deployed[c.setup] = c.setup, true
		d += c.experiment.Estimate(c.spec, c.params)
		if !p.offers.Has(place.CanControlDisk) && slices.Contains(c.requires(), place.CanPower) {
			d += time.Duration(c.spec.RepeatInLoad) * bootTime
		}
	}
	return d
}

func countDisks(specs []place.HostSpec) (n int) {
	for _, h := range specs {
		if h.Disk != "" {
			n++
		}
	}
	return n
}
