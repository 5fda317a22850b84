package provecmd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

// newRunner plans the study at its place. It changes nothing.
func newRunner(env command.Env, study *config.Study, seed uint64, f labRunFlags, p lab.Progress) (*lab.Runner, error) {
	provider, err := newProvider(env, study, f.placeFlags, p.Step)
	if err != nil {
		return nil, err
	}
	plan, err := lab.NewPlan(study, seed, provider.Capabilities())
	if errors.Is(err, setup.ErrMissing) {
		return nil, command.InfraError(err)
	} else if err != nil {
		return nil, err
	}
	out, err := filepath.Abs(f.out)
	if err != nil {
		return nil, command.InfraError(err)
	}
	facts := lab.BuildFacts(env.Version)
	facts["go"] = runtime.Version()
	if provider.Capabilities().Has(place.CanControlDisk) { // the selftest checks the simulated disks
		facts["selftest"] = selftestNote(env, study, facts[lab.BuildFact])
	}
	return &lab.Runner{Plan: plan, Provider: provider, Out: out, Environment: facts, MaxCost: f.maxCost, Progress: p, Now: time.Now}, nil
}

// RunPreview is what a run is about to do; --dry-run --json prints it.
type RunPreview struct {
	Study     string       `json:"study"`
	Place     string       `json:"place"`
	Cells     int          `json:"cells"`
	Seconds   float64      `json:"estimated_s"`
	Space     uint64       `json:"space_bytes"` // on all disks together
	Skipped   []lab.Skip   `json:"skipped,omitempty"`
	Resources []string     `json:"resources,omitempty"`
	Cost      *place.Money `json:"cost,omitempty"`

	footprint []string
}

// previewRun checks the place and asks for its price. It changes nothing.
func previewRun(ctx context.Context, r *lab.Runner) (RunPreview, error) {
	needs := r.Plan.Needs(r.Resume)
	v := RunPreview{
		Study: r.Plan.Study.Name, Place: r.Plan.Study.Place, Cells: r.Plan.Pending(r.Resume),
		Seconds: needs.Duration.Round(10 * time.Second).Seconds(), Space: needs.Space, Skipped: r.Plan.Skips(),
		footprint: []string{fmt.Sprintf("It needs up to %s of disk space, and at most %s on one host.", units.Bytes(needs.Space), units.Bytes(needs.HostSpace))},
	}
	if own, ok := r.Provider.(place.Footprinter); ok {
		v.footprint = own.Footprint(needs)
	}
	if err := r.Provider.Preflight(ctx, needs); err != nil {
		return v, command.InfraError(err)
	}
	if quoter, ok := r.Provider.(place.Quoter); ok {
		quote, err := quoter.Quote(ctx, needs)
		if err != nil {
			return v, command.InfraError(err)
		}
		v.Resources, v.Cost = quote.Resources, &quote.Total
	}
	return v, nil
}

// text ends its first line with suffix.
func (v RunPreview) text(suffix string) string {
	lines := []string{fmt.Sprintf("study %s: %s, about %s; place %s%s", v.Study, result.NumCells(v.Cells), time.Duration(v.Seconds)*time.Second, v.Place, suffix)}
	lines = append(lines, v.footprint...)
	for _, s := range v.Skipped {
		lines = append(lines, fmt.Sprintf("skipping %s: %s", strings.Join(s.Setups, ", "), s.Why))
	}
	if v.Cost != nil {
		lines = append(lines, fmt.Sprintf("The run costs about %s. It creates, and then deletes:", v.Cost))
		for _, r := range v.Resources {
			lines = append(lines, "  "+r)
		}
	}
	return strings.Join(lines, "\n")
}

// approveRun shows what the run will do, and applies --dry-run, --max-cost and --yes.
func approveRun(ctx context.Context, env command.Env, r *lab.Runner, f labRunFlags) error {
	v, err := previewRun(ctx, r)
	switch {
	case err != nil:
		return err
	case f.dryRun && f.asJSON:
		err = json.NewEncoder(env.Stdout).Encode(v)
	case f.dryRun:
		_, err = fmt.Fprintln(env.Stdout, v.text("; dry run, nothing was changed"))
	}
	text := v.text(fmt.Sprintf("; seed %d; results in %s", r.Plan.Seed, f.out))
	switch {
	case v.Cost != nil && f.maxCost > 0 && v.Cost.Exceeds(f.maxCost):
		return command.WithCode(command.ExitRefused, fmt.Errorf("nothing was created: the run costs about %s, more than --max-cost %g; raise the limit or shorten the study", v.Cost, f.maxCost))
	case f.dryRun:
		return command.InfraError(err)
	case v.Cost != nil:
		return confirmCost(ctx, env, f.yes, text)
	}
	fmt.Fprintln(env.Stderr, text)
	return nil
}
