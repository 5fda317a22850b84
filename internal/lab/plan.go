package lab

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab/catalog"
	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

const defaultCrash = "lose-all"

// Plan is a study's cells in the order in which they run at one place.
type Plan struct {
	Study *config.Study
	Seed  uint64

	offers  place.Capabilities
	cells   []planned
	checked map[setup.Program]error // see checkLocal
}

// planned is one cell that is to run.
type planned struct {
	setup        config.Setup
	kind         setup.Kind
	experiment   experiment.Experiment
	spec         config.Experiment
	params       experiment.Params
	repetition   int
	number       int    // in the plan, from 1
	skip         string // why the place cannot run it
	bucketOnDisk bool   // otherwise the bucket is in its host's memory

	setupIndex, specIndex int // in the study
}

func (p planned) volume() place.VolumeKind {
	return cmp.Or(p.kind.Volume, place.VolumeKind(p.setup.Volume))
}

func (p planned) String() string {
	disk := p.setup.Disk
	if p.setup.Twin {
		disk += ", A/A twin"
	}
	return fmt.Sprintf("%s on %s: %s%s #%d", p.setup.Setup, disk, p.experiment.Name(), p.params.Label(), p.repetition)
}

// arrange orders and numbers the cells. Where setups take turns, each change of setup costs
// a deployment, so a setup runs all its cells of a block in one turn.
func arrange(s *config.Study, seed uint64, offers place.Capabilities) (*Plan, error) {
	cells, err := plan(s, seed)
	if err != nil {
		return nil, err
	}
	if !offers.Concurrent {
		type turn struct {
			setup config.Setup
			block int
		}
		first := map[turn]int{}
		for i, c := range slices.Backward(cells) {
			first[turn{c.setup, c.repetition}] = i
		}
		slices.SortStableFunc(cells, func(a, b planned) int {
			return first[turn{a.setup, a.repetition}] - first[turn{b.setup, b.repetition}]
		})
	}
	for i := range cells {
		cells[i].number = i + 1
		cells[i].setup.Disk = diskAt(offers, s, cells[i].setup.Disk)
		// A simulated disk would slow the bucket down, and a small server's memory cannot hold a large one.
		cells[i].bucketOnDisk = !offers.Has(place.CanControlDisk) &&
			slices.ContainsFunc(offers.Disks, func(d place.Disk) bool {
				return d.Name == cells[i].setup.Disk && (d.Hosts == 0 || d.Hosts >= len(cells[i].members()))
			})
	}
	return &Plan{Study: s, Seed: seed, offers: offers, cells: cells}, nil
}

// diskAt replaces a disk model that the place lacks by its real disk, unless the study uses that disk too.
func diskAt(offers place.Capabilities, s *config.Study, disk string) string {
	standIn := place.StandIn[disk]
	isTaken := slices.ContainsFunc(s.Setups, func(p config.Setup) bool { return p.Disk == standIn })
	if offers.HasDisk(disk) || !offers.HasDisk(standIn) || isTaken {
		return disk
	}
	return standIn
}

// plan expands a study into cells in the order in which they run: block by
// block, one repetition of every group in a block, shuffled by the seed, so
// that a drift of the machine meets all groups alike.
func plan(s *config.Study, seed uint64) ([]planned, error) {
	var groups []planned
	repeat := 0
	for i, spec := range s.Experiments {
		exp, err := catalog.Experiment(spec.Experiment)
		if err != nil {
			return nil, err
		}
		before := len(groups)
		for j, p := range s.Setups {
			if !wanted(spec.Setups, p.Setup) || !wanted(spec.Disks, p.Disk) {
				continue
			}
			kind, err := catalog.Setup(p.Setup)
			if err != nil {
				return nil, err
			}
			for _, params := range exp.Groups(spec, kind) {
				g := planned{setup: p, kind: kind, experiment: exp, spec: spec, params: params, setupIndex: j, specIndex: i}
				if kind.Bucket || params["archive"] == true || result.IsArchiveExperiment(exp.Name()) {
					g.setup.BucketFor = exp.Name()
				}
				g.setup.Init = spec.Init
				groups = append(groups, g)
				if p.AA && pairable(exp.Name(), params) {
					g.setup.Twin = true
					groups = append(groups, g)
				}
			}
		}
		if len(groups) == before {
			return nil, s.At(fmt.Sprintf("experiments[%d]", i), fmt.Errorf("experiment %s fits none of the study's setups: %s", spec.Experiment, misfits(s, spec)))
		}
		repeat = max(repeat, spec.Repeat)
	}
	rnd := rand.New(rand.NewPCG(seed, 0x686f6c6466617374))
	var cells []planned
	for r := 1; r <= repeat; r++ {
		var block []planned
		for _, g := range groups {
			if r <= g.spec.Repeat {
				g.repetition = r
				block = append(block, g)
			}
		}
		rnd.Shuffle(len(block), func(i, j int) { block[i], block[j] = block[j], block[i] })
		cells = append(cells, block...)
	}
	return cells, nil
}

// misfits says of each setup why an experiment does not fit it.
func misfits(s *config.Study, spec config.Experiment) string {
	var why []string
	for _, p := range s.Setups {
		switch kind, err := catalog.Setup(p.Setup); {
		case err != nil:
			why = append(why, err.Error())
		case !wanted(spec.Setups, p.Setup):
			why = append(why, fmt.Sprintf("%s on %s is not among its `setups`", p.Setup, p.Disk))
		case !wanted(spec.Disks, p.Disk):
			why = append(why, fmt.Sprintf("%s on %s is not on one of its `disks`", p.Setup, p.Disk))
		case kind.Engine != setup.Postgres && spec.Script != "":
			why = append(why, p.Setup+" is not Postgres, so it cannot run a pgbench script")
		case kind.Engine == setup.SQLite && spec.Experiment == result.Restore:
			why = append(why, p.Setup+" is not Postgres (site-loss with `size_mb` times a SQLite restore)")
		case kind.Engine == setup.Postgres && spec.Experiment == result.StandbyReads:
			why = append(why, p.Setup+" has no SQLite standby")
		case kind.Engine == setup.Postgres && kind.NewArchiving == nil && (result.IsArchiveExperiment(spec.Experiment) || slices.Contains(spec.Archive, true)):
			why = append(why, p.Setup+" has no archive (use holdfast, pgbackrest or barman-cloud)")
		case kind.BackupTool:
			why = append(why, p.Setup+" is for site-loss, bucket-outage, restore and commit")
		case kind.Faults != nil || kind.Engine != setup.Postgres:
			why = append(why, p.Setup+" does not support it with these keys")
		case kind.Hosts == 1:
			why = append(why, p.Setup+" has one host, but the experiment needs standbys")
		default:
			why = append(why, fmt.Sprintf("%s has %d hosts, but the experiment needs more", p.Setup, kind.Hosts))
		}
	}
	return strings.Join(why, "; ")
}

// pairable says whether an A/A pair is made of a group: of what is compared by
// ratios, and not of what was slowed down on purpose.
func pairable(experiment string, params experiment.Params) bool {
	_, planted := params["flush_times"]
	return experiment == pairedExperiment && !planted
}

func wanted(filter []string, name string) bool {
	return len(filter) == 0 || slices.Contains(filter, name)
}
