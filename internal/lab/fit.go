package lab

import (
	"cmp"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
	"github.com/holdfast-db/holdfast/internal/lab/setup/s3"
)

// NewPlan plans a study and checks each cell against what the place offers. A cell that
// the place cannot run is an error, unless the study skips such cells and others remain.
func NewPlan(s *config.Study, seed uint64, offers place.Capabilities) (*Plan, error) {
	p, err := arrange(s, seed, offers)
	if err != nil {
		return nil, err
	}
	var first error
	for _, c := range p.inFileOrder() {
		path, err := p.unsupported(*c)
		if err == nil {
			continue
		}
		skippable := s.SkipUnsupported
		if errors.Is(err, setup.ErrMissing) {
			skippable = c.kind.Optional
		}
		if !skippable {
			return nil, s.At(path, err)
		}
		c.skip, first = err.Error(), cmp.Or(first, err)
	}
	if p.Pending(nil) == 0 {
		return nil, fmt.Errorf("no cell of study %s can run at place %s: %w", s.Name, s.Place, first)
	}
	return p, nil
}

// inFileOrder keeps messages independent of the seed.
func (p *Plan) inFileOrder() []*planned {
	cells := make([]*planned, len(p.cells))
	for i := range cells {
		cells[i] = &p.cells[i]
	}
	slices.SortStableFunc(cells, func(a, b *planned) int {
		return cmp.Or(a.setupIndex-b.setupIndex, a.specIndex-b.specIndex)
	})
	return cells
}

// unsupported says why the place cannot run c, and which key of the study asks for it.
func (p *Plan) unsupported(c planned) (path string, err error) {
	path = fmt.Sprintf("setups[%d]", c.setupIndex)
	if err := p.lacks("the setup", setupRequires(c.kind)); err != nil {
		return path + ".setup", err
	}
	specs := hostSpecs(c, p.Seed)
	if need, have := len(specs)-1, p.offers.Hosts; have > 0 && need > have {
		return path + ".setup", fmt.Errorf("the setup needs %d hosts beside the client host, and place %s has %d: add hosts", need, p.Study.Place, have)
	}
	if err := p.checkDisk(c, countDisks(specs)); err != nil {
		return path + ".disk", err
	}
	if c.setup.Crash != defaultCrash {
		if err := p.lacks("a crash policy", []place.Capability{place.CanControlDisk}); err != nil {
			return path + ".crash", err
		}
	}
	if err := p.lacks(c.experiment.Name(), c.requires()); err != nil {
		return fmt.Sprintf("experiments[%d].experiment", c.specIndex), err
	}
	for _, program := range c.programs() {
		if err := p.checkProgram(program); err != nil {
			return path + ".setup", err
		}
	}
	return "", nil
}

// checkProgram fails if the hosts are certain to lack the program.
func (p *Plan) checkProgram(program setup.Program) (err error) {
	switch copied := p.offers.BlankHosts && program.Portable; {
	case copied && !p.copiesPrograms():
		err = fmt.Errorf("%w: place %s copies %s from this machine; start the run on Linux of the servers' architecture, without `binary`", setup.ErrMissing, p.Study.Place, program.Name)
	case copied || p.offers.LocalPrograms:
		err = p.checkLocal(program)
	}
	return err
}

// checkLocal checks each program once, because asking for its version can take a second.
func (p *Plan) checkLocal(program setup.Program) error {
	if _, known := p.checked[program]; !known {
		if p.checked == nil {
			p.checked = map[setup.Program]error{}
		}
		p.checked[program] = program.CheckLocal()
	}
	return p.checked[program]
}

// copiesPrograms reports whether this machine's builds run on the hosts.
func (p *Plan) copiesPrograms() bool { return runtime.GOOS == "linux" && p.Study.Binary == "" }

func (p *Plan) lacks(who string, required []place.Capability) error {
	for _, c := range required {
		if !p.offers.Has(c) {
			return fmt.Errorf("%s needs %s, which place %s lacks: %s", who, c, p.Study.Place, cmp.Or(p.offers.Hints[c], "use another place"))
		}
	}
	return nil
}

func (p *Plan) checkDisk(c planned, hosts int) error {
	var names []string
	for _, d := range p.offers.Disks {
		switch volume := c.volume(); {
		case d.Name != c.setup.Disk:
			names = append(names, d.Name)
		case volume != place.HostBound && !slices.Contains(d.Volumes, volume):
			return fmt.Errorf("disk %s of place %s is no %s volume: choose another `disk` or place", d.Name, p.Study.Place, volume)
		case d.Hosts > 0 && hosts > d.Hosts:
			return fmt.Errorf("the setup needs disk %s on %d hosts, and place %s has it on %d: add it to more hosts", d.Name, hosts, p.Study.Place, d.Hosts)
		default:
			return nil
		}
	}
	return fmt.Errorf("unknown disk %q: place %s has %s", c.setup.Disk, p.Study.Place, cmp.Or(strings.Join(names, ", "), "none"))
}

func setupRequires(k setup.Kind) []place.Capability {
	if k.Requires == nil {
		return []place.Capability{place.CanRun}
	}
	return k.Requires
}

func (p planned) requires() []place.Capability {
	return slices.Concat(setupRequires(p.kind), p.experiment.Requires(p.spec, p.params))
}

func (p planned) programs() []setup.Program {
	if p.setup.BucketFor != "" {
		return append(slices.Clone(p.kind.Programs), s3.Program)
	}
	return p.kind.Programs
}

// Skip is a reason for skipping cells, with the setups that it affects.
type Skip struct {
	Setups []string `json:"setups"`
	Why    string   `json:"why"`
}

// Skips returns each reason once.
func (p *Plan) Skips() (skips []Skip) {
	for _, c := range p.inFileOrder() {
		switch i := slices.IndexFunc(skips, func(s Skip) bool { return s.Why == c.skip }); {
		case c.skip == "":
		case i < 0:
			skips = append(skips, Skip{[]string{c.kind.Name}, c.skip})
		case !slices.Contains(skips[i].Setups, c.kind.Name):
			skips[i].Setups = append(skips[i].Setups, c.kind.Name)
		}
	}
	return skips
}
