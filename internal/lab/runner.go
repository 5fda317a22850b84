// Package lab runs a study: setups × experiments at a place, into a run folder
// with run.json, histories and logs. It treats every setup as programs on hosts.
package lab

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// Progress is told what goes on. It must be safe for concurrent use.
type Progress interface {
	Step(text string) // something was finished
	Live(text string) // what is going on; replaces the former Live
}

// Runner runs one study.
type Runner struct {
	Plan        *Plan
	Provider    place.Provider
	Out         string            // the run folder, made by Create
	Command     string            // how the run was started, for the report
	Environment map[string]string // of this program; the site adds its own
	MaxCost     float64           // stop before the site's bill exceeds it; 0 is no limit
	Progress    Progress
	Now         func() time.Time
	Resume      *result.Run           // a run that goes on, nil for a new one
	Budget      time.Duration         // start no further repetition after this long; 0 is no limit
	AfterCell   func(done, total int) // optional

	site     place.Site
	info     place.Info
	delayed  func() bool // detach.Link.Delayed on the client host, otherwise nil
	run      *result.Run
	log      *os.File
	started  time.Time
	active   *deployment
	all      map[config.Setup]*deployment
	failures map[config.Setup]int
}

// discard reports whether an attempt must be repeated. A fault is repeated only
// if it held and the launcher's connection entered its times.
func (r *Runner) discard(cells []result.Cell) bool {
	switch {
	case len(cells) != 1:
	case cells[0].Verdict == result.Invalid && cells[0].Fault == "":
		return true
	case cells[0].Verdict == result.Held && r.wasDelayed():
		cells[0] = failedCell("a dropped connection to the client host delayed a power or volume request")
		return true
	}
	return false
}

func failedCell(why string) result.Cell {
	return result.Cell{Metrics: map[string]float64{}, Verdict: result.Unknown, LabFailed: true, Why: "the lab failed: " + why}
}

func (r *Runner) wasDelayed() bool { return r.delayed != nil && r.delayed() }

// maxFailures is how often a setup may fail in a row before the rest of its
// cells is skipped.
const maxFailures = 3

// runCells runs the cells that r.run lacks on the open site.
func (r *Runner) runCells(ctx context.Context) (err error) {
	r.all, r.failures = map[config.Setup]*deployment{}, map[config.Setup]int{}
	if r.log, err = os.OpenFile(filepath.Join(r.Out, "lab.log"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.endAll(ctx), r.log.Close()) }()
	cells, have := r.Plan.cells, done(r.run)
	for i, c := range cells {
		if have[c.number] {
			continue
		}
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if r.skipOverBudget(cells, i) {
			break
		}
		position, total := r.Plan.position(i)
		prefix := fmt.Sprintf("[%d/%d] %s", position, total, c)
		if position != c.number { // `lab report --cell` takes the number in the plan
			prefix += fmt.Sprintf(" (cell %d)", c.number)
		}
		r.Progress.Live(prefix)
		text, stop := r.cell(ctx, c, fmt.Sprintf("%04d", c.number), prefix)
		if err := errors.Join(stop, context.Cause(ctx), r.save()); err != nil { // a loss found before an interrupt is saved
			return err
		}
		r.Progress.Step(prefix + ": " + text)
		if r.AfterCell != nil {
			r.AfterCell(position, total)
		}
	}
	r.run.Finished = r.Now().UTC().Format(time.RFC3339)
	Conclude(r.run)
	return r.save()
}

// skip records that a cell did not run.
func (r *Runner) skip(c planned, s result.Skipped) {
	clearFailed(r.run, c.number)
	s.Cell, s.Planned = c.String(), c.number
	r.run.Skipped = append(r.run.Skipped, s)
}

func (r *Runner) save() error {
	if err := result.Write(r.Out, r.run); err != nil {
		return fmt.Errorf("write the run: %w", err)
	}
	return nil
}

func (r *Runner) trace(format string, a ...any) {
	fmt.Fprintf(r.log, "%s %s\n", r.Now().UTC().Format("15:04:05.000"), fmt.Sprintf(format, a...))
}

// cell runs one planned cell and returns what to say of it. An error stops the run.
func (r *Runner) cell(ctx context.Context, c planned, key, prefix string) (string, error) {
	discarded := failedBefore(r.run, c.number)
	had := len(discarded)
	if r.failures[c.setup] >= maxFailures {
		why := fmt.Sprintf("the lab failed: %s failed %d times in a row", c.setup.Setup, maxFailures)
		if had > 0 {
			return "not retried: " + why, nil
		}
		r.skip(c, result.Skipped{Why: why, LabFailed: true})
		return "skipped: " + why, nil
	}
	r.trace("cell %s: %s", key, c)
	at := r.Now()
	cells, err := r.attempt(ctx, c, key, prefix)
	for (err == nil || errors.Is(err, experiment.ErrSpent)) && ctx.Err() == nil && r.discard(cells) && len(discarded)-had < experiment.MaxDiscarded {
		if err != nil {
			r.abandon(ctx, c.setup)
		}
		r.trace("cell %s is invalid, retrying: %s", key, cells[0].Why)
		r.Progress.Step(prefix + ": invalid, retrying: " + cells[0].Why)
		discarded = append(discarded, result.Discarded{StartedS: at.Sub(r.started).Seconds(), Why: cells[0].Why, Series: cells[0].Series})
		at = r.Now()
		cells, err = r.attempt(ctx, c, key, prefix)
	}
	if ctx.Err() != nil && !slices.ContainsFunc(cells, func(c result.Cell) bool { return c.Verdict == result.Broken }) {
		return "interrupted", nil
	}
	switch {
	case errors.Is(err, ErrOtherVersion):
		return "", err
	case errors.Is(err, setup.ErrMissing) && c.kind.Optional:
		r.skip(c, result.Skipped{Why: err.Error(), Missing: true})
		return "skipped: " + err.Error(), nil
	case errors.Is(err, experiment.ErrSpent):
		r.failures[c.setup] = 0
		defer r.abandon(ctx, c.setup)
	case err != nil:
		r.trace("cell %s failed: %v", key, err)
		r.failures[c.setup]++
		r.abandon(ctx, c.setup)
		cells = []result.Cell{failedCell(err.Error())}
	default:
		r.failures[c.setup] = 0
	}
	clearFailed(r.run, c.number)
	for i := range cells {
		r.complete(&cells[i], c, at)
		cells[i].Discarded = append(cells[i].Discarded, discarded...)
		if cells[i].Verdict == experiment.Skipped {
			label := fmt.Sprintf("%s: %v", c, cells[i].Params)
			r.run.Skipped = append(r.run.Skipped, result.Skipped{Cell: label, Why: cells[i].Why, Planned: c.number})
			continue
		}
		r.run.Cells = append(r.run.Cells, cells[i])
	}
	return describe(cells), nil
}

func (r *Runner) attempt(ctx context.Context, c planned, key, prefix string) ([]result.Cell, error) {
	if found := experiment.Unended(r.Out, key); found != nil {
		r.trace("cell %s is not rerun: keeping the result found before the interruption", key)
		return []result.Cell{*found}, nil
	}
	if err := clearEvidence(r.Out, key); err != nil {
		return nil, err
	}
	d, err := r.activate(ctx, c)
	if err != nil {
		return nil, err
	}
	ownImages := slices.ContainsFunc(r.Plan.cells, func(c planned) bool { return !slices.Contains(c.requires(), place.CanRun) })
	if err := sameVersions(r.run, c.setup.Setup, d.versions, !ownImages); err != nil && len(r.run.Resumed) > 0 {
		return nil, err
	}
	r.wasDelayed() // a delay while deploying is harmless
	cells, err := c.experiment.Run(ctx, experiment.Env{
		System: d.system, Kind: d.kind, Client: d.client, Facts: r.info.Facts, Disk: c.setup.Disk, Volume: c.volume(),
		Binary: r.info.Binary, TimeoutFactor: d.timeoutFactor,
		Dir: r.Out, Key: key, Seed: seedFor(r.Plan.Seed, c.number, "cell"), Spec: c.spec, Params: c.params,
		Live:  func(t string) { r.Progress.Live(prefix + ": " + t) },
		Trace: r.trace,
	})
	if v, ok := d.place.(place.Verifier); ok {
		if failed := v.Verify(); failed != nil {
			return r.withdraw(cells, key, failed)
		}
	}
	return cells, err
}

// withdraw fails an attempt whose hosts misbehaved, and removes its evidence so that a
// resumed run repeats it. A loss that was read from a running database stands.
func (r *Runner) withdraw(cells []result.Cell, key string, why error) ([]result.Cell, error) {
	for i, c := range cells {
		if c.Verdict == result.Broken && c.Fault != "" && c.Metrics["no_survivors"] == 0 {
			cells[i].Why += " The lab itself also failed: " + why.Error()
			return cells, experiment.ErrSpent
		}
	}
	return nil, errors.Join(why, clearEvidence(r.Out, key))
}

// complete adds what all cells of a planned one have in common.
func (r *Runner) complete(cell *result.Cell, c planned, at time.Time) {
	cell.Planned, cell.Seed = c.number, seedFor(r.Plan.Seed, c.number, "cell")
	cell.Setup, cell.Experiment, cell.Repetition = c.setup.Setup, c.experiment.Name(), c.repetition
	cell.Simulated = r.info.Facts.Simulated
	cell.StartedS = at.Sub(r.started).Seconds()
	params := map[string]any{"disk": c.setup.Disk}
	if c.setup.Twin {
		params["twin"] = true
	}
	if c.setup.Volume != string(place.HostBound) {
		params["volume"] = c.setup.Volume
	}
	if c.setup.Crash != defaultCrash {
		params["crash"] = c.setup.Crash
	}
	for _, more := range []map[string]any{c.params, cell.Params} {
		maps.Copy(params, more)
	}
	cell.Params = params
	if d := r.all[c.setup]; d != nil && cell.Versions == nil {
		cell.Versions = d.versions
	}
}

// activate makes c's setup the only one that runs.
func (r *Runner) activate(ctx context.Context, c planned) (*deployment, error) {
	d := r.all[c.setup]
	if r.active != nil && r.active != d {
		if !r.Plan.offers.Concurrent {
			r.abandon(ctx, r.active.setup)
		} else if err := r.active.stop(ctx); err != nil {
			r.trace("%v; discarding the deployment", err)
			r.abandon(ctx, r.active.setup)
		}
		r.active = nil
	}
	if d == nil {
		var err error
		if d, err = r.deploy(ctx, c); err != nil {
			return nil, fmt.Errorf("deploy %s: %w", c.setup.Setup, err)
		}
		r.all[c.setup] = d
	}
	r.active = d
	if c.experiment.NeedsDatabase() {
		return d, d.start(ctx)
	}
	return d, d.stop(ctx)
}

// abandon ends a deployment; the next cell of its setup gets a new one.
func (r *Runner) abandon(ctx context.Context, s config.Setup) {
	d := r.all[s]
	if d == nil {
		return
	}
	if err := d.end(ctx); err != nil {
		r.trace("tear down %s: %v", s.Setup, err)
	}
	delete(r.all, s)
	if r.active == d {
		r.active = nil
	}
}

func (r *Runner) endAll(ctx context.Context) error {
	var errs []error
	for s, d := range r.all {
		errs = append(errs, d.end(ctx))
		delete(r.all, s)
	}
	return errors.Join(errs...)
}

// describe is a finished cell in a few words.
func describe(cells []result.Cell) string {
	if len(cells) != 1 {
		return fmt.Sprintf("%d cells", len(cells))
	}
	c := cells[0]
	text := c.Verdict
	switch {
	case c.Verdict == result.Unknown || c.Verdict == result.Invalid:
		return text + ": " + c.Why
	case c.Experiment == result.Restore && c.Verdict == result.Held:
		text += fmt.Sprintf(", backup %s, restore %s", result.Duration(c.Metrics["backup_ms"]), result.Duration(c.Metrics["restore_ms"]))
	case c.Fault != "":
		if c.Verdict == result.Held && c.Metrics["lost"] > 0 {
			text = "lossy" // as in the report
		}
		text += fmt.Sprintf(", %.0f acknowledged, %.0f lost", c.Metrics["acked"], c.Metrics["lost"])
		if ms, ok := c.Metrics["lost_ms"]; ok && c.Experiment == result.SiteLoss {
			text += " (the last " + result.Duration(ms) + ")"
		}
		if ms, ok := c.Metrics["catch_up_ms"]; ok {
			text += ", the archive caught up in " + result.Duration(ms)
		} else if outage := c.OutageText(); outage != "" {
			text += ", " + outage
		}
		if c.Metrics["not_rejoined"] > 0 {
			text += "; " + c.Recovery
		}
	default:
		if v, ok := c.Metrics["latency_mean_ms"]; ok {
			text += fmt.Sprintf(", %.2f ms per transaction, %.0f tps", v, c.Metrics["tps"])
		}
		if v, ok := c.Metrics["select1_p50_ms"]; ok {
			text += fmt.Sprintf(", SELECT 1 %.3f ms", v)
		}
	}
	return text
}
