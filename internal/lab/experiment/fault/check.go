package fault

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/check"
	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

// transientReadTimeout is how long setup.ErrTransient may keep the survivors from being read.
const transientReadTimeout = 30 * time.Second

// readSurvivors ends the load and reads what is there, before and after the setup
// is at full strength again.
func (t *trial) readSurvivors(ctx context.Context) error {
	t.survivors.WindowMs = min(sustainedWindow, experiment.Seconds(t.param("after_s"))).Milliseconds()
	if err := t.load.Stop(ctx); err != nil {
		return err
	}
	if t.recoveryErr == nil {
		if err := t.readIDs(ctx, nil, check.FirstScan, check.FirstIndex); err != nil {
			return err
		}
	} else {
		t.survivors.Why = t.recoveryErr.Error()
		t.survivors.Add(check.FirstScan, nil)
		t.survivors.Add(check.FirstIndex, nil)
	}
	// What is on disk now stands, whatever the mending comes to.
	if err := t.saveSurvivors(); err != nil || t.survivors.Why != "" {
		return err
	}
	r, err := t.rejoin(ctx)
	if err != nil || !r.enabled {
		return err
	}
	if t.rejoinErr != nil {
		r.host = nil // who did not come back cannot be read
	}
	if err := t.readIDs(ctx, r.host, check.SecondScan, check.SecondIndex); err != nil {
		return err
	}
	return t.saveSurvivors()
}

// readIDs reads the ids by scan and by index. A server that cannot give them out
// has none, and neither has a setup of which no server takes writes any more; a
// connection that the lab itself cannot make is the lab's failure.
func (t *trial) readIDs(ctx context.Context, on place.Host, scan, index check.Source) error {
	by, err := t.readOnce(ctx, on)
	for began := time.Now(); errors.Is(err, setup.ErrTransient) && time.Since(began) < t.env.Timeout(transientReadTimeout); {
		t.env.Trace("the survivors cannot be read yet: %v", err)
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(time.Second):
		}
		by, err = t.readOnce(ctx, on)
	}
	switch {
	case errors.Is(err, setup.ErrTransient), errors.Is(err, setup.ErrDataUnreadable):
		t.survivors.Why = "the survivors cannot be read: " + err.Error()
		t.markUnrecovered(err)
	case errors.Is(err, setup.ErrNoStart) && ctx.Err() == nil:
		t.survivors.Why = err.Error()
		t.markUnrecovered(err)
	case err != nil:
		return fmt.Errorf("read the survivors: %w", err)
	}
	if t.env.Kind.Reads(setup.BySequence) {
		t.survivors.Add(scan, by[setup.BySequence])
	}
	if t.env.Kind.Reads(setup.ByIndex) {
		t.survivors.Add(index, by[setup.ByIndex])
	}
	return nil
}

func (t *trial) readOnce(ctx context.Context, on place.Host) (by map[setup.Scan][]uint64, err error) {
	by = map[setup.Scan][]uint64{}
	sink := func(s setup.Scan, id uint64) { by[s] = append(by[s], id) }
	if on == nil {
		return by, t.env.System.(setup.Ledger).Survivors(ctx, experiment.LedgerTable, sink)
	}
	o, err := experiment.As[setup.MemberReader](t.env)
	if err != nil {
		return nil, err
	}
	return by, o.SurvivorsOn(ctx, on, experiment.LedgerTable, sink)
}

func (t *trial) saveSurvivors() error {
	t.survivors.Cell, t.survivors.Beside = t.unjudgedCell(), t.load.Beside()
	err := t.survivors.Write(t.env.Dir, experiment.HistoryFile(t.env.Key))
	t.survivorsSaved = t.survivorsSaved || err == nil
	return err
}

// outcome is the trial's cell. Where the lab failed or was interrupted there is none,
// but for a loss that had been read before: that stands.
func (t *trial) outcome(failed error) ([]result.Cell, error) {
	if failed != nil && !t.survivorsSaved {
		return nil, failed
	}
	cell, err := t.judge()
	if err != nil {
		return nil, errors.Join(failed, err)
	}
	if failed != nil {
		if cell.Verdict != result.Broken {
			return nil, failed
		}
		cell.Why += " Then the lab itself failed: " + failed.Error()
	}
	// Two primaries can leave a setup unable to fail over, as when Patroni's sync key names the loser.
	splitBrain := t.drill.secondDriver != nil && t.drill.secondDriver(t.env.Params) && cell.Metrics["lost"] > 0
	if failed != nil || t.recoveryErr != nil || t.rejoinErr != nil || t.env.Kind.Control || t.drill.archive || splitBrain {
		return []result.Cell{*cell}, experiment.ErrSpent
	}
	return []result.Cell{*cell}, nil
}

// judge turns the evidence of a trial into a cell.
func (t *trial) judge() (*result.Cell, error) {
	cell := t.unjudgedCell()
	if err := experiment.JudgeCell(t.env.Dir, cell, t.load.Beside()); err != nil {
		return nil, err
	}
	if cell.Recovery = t.describeRecovery(); cell.Recovery != "" {
		cell.RecoveryMode = t.recoveryMode()
	}
	if err := t.addMetrics(cell); err != nil {
		return nil, err
	}
	if s := t.load.Stalled; s > 0 {
		withoutTimes(cell, s)
	}
	if cell.Verdict == result.Held && experiment.InVain(cell.Metrics) {
		cell.Verdict, cell.Why = result.Unknown, "No fault took effect, so nothing was tested."
	}
	return cell, nil
}

// unjudgedCell is what the trial's cell says before it is judged.
func (t *trial) unjudgedCell() *result.Cell {
	fault := t.fault()
	b := t.env.System.Promise(fault)
	cell := &result.Cell{
		Fault: fault.Kind(), Promise: &result.Promise{Lose: b.Lose, Ms: b.Ms}, Silent: t.drill.silent, History: experiment.HistoryFile(t.env.Key),
	}
	if t.drill.power {
		cell.Evidence = t.env.Facts.Evidence
	}
	return cell
}
