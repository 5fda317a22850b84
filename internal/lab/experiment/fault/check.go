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

// readPatience is how long setup.ErrTransient may keep the survivors from being read.
const readPatience = 30 * time.Second

// survivors ends the load and reads what is there, before and after the setup
// is at full strength again.
func (t *trial) survivors(ctx context.Context) error {
	t.found.WindowMs = min(sustainedWindow, experiment.Seconds(t.num("after_s"))).Milliseconds()
	if err := t.load.Stop(ctx); err != nil {
		return err
	}
	if t.noStart == nil {
		if err := t.read(ctx, nil, check.FirstScan, check.FirstIndex); err != nil {
			return err
		}
	} else {
		t.found.Why = t.noStart.Error()
		t.found.Add(check.FirstScan, nil)
		t.found.Add(check.FirstIndex, nil)
	}
	// What is on disk now stands, whatever the mending comes to.
	if err := t.keep(); err != nil || t.found.Why != "" {
		return err
	}
	r, err := t.mend(ctx)
	if err != nil || !r.again {
		return err
	}
	if t.notWhole != nil {
		r.on = nil // who did not come back cannot be read
	}
	if err := t.read(ctx, r.on, check.SecondScan, check.SecondIndex); err != nil {
		return err
	}
	return t.keep()
}

// read reads the ids by scan and by index. A server that cannot give them out
// has none, and neither has a setup of which no server takes writes any more; a
// connection that the lab itself cannot make is the lab's failure.
func (t *trial) read(ctx context.Context, on place.Host, scan, index check.Source) error {
	by, err := t.readOnce(ctx, on)
	for began := time.Now(); errors.Is(err, setup.ErrTransient) && time.Since(began) < t.env.Timeout(readPatience); {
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
		t.found.Why = "the survivors cannot be read: " + err.Error()
		t.stayAway(err)
	case errors.Is(err, setup.ErrNoStart) && ctx.Err() == nil:
		t.found.Why = err.Error()
		t.stayAway(err)
	case err != nil:
		return fmt.Errorf("read the survivors: %w", err)
	}
	if t.env.Kind.Reads(setup.BySequence) {
		t.found.Add(scan, by[setup.BySequence])
	}
	if t.env.Kind.Reads(setup.ByIndex) {
		t.found.Add(index, by[setup.ByIndex])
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

func (t *trial) keep() error {
	t.found.Cell, t.found.Beside = t.known(), t.load.Beside()
	err := t.found.Write(t.env.Dir, experiment.HistoryFile(t.env.Key))
	t.kept = t.kept || err == nil
	return err
}

// outcome is the trial's cell. Where the lab failed or was interrupted there is none,
// but for a loss that had been read before: that stands.
func (t *trial) outcome(failed error) ([]result.Cell, error) {
	if failed != nil && !t.kept {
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
	splitBrain := t.drill.beside != nil && t.drill.beside(t.env.Params) && cell.Metrics["lost"] > 0
	if failed != nil || t.noStart != nil || t.notWhole != nil || t.env.Kind.Control || t.drill.archive || splitBrain {
		return []result.Cell{*cell}, experiment.ErrSpent
	}
	return []result.Cell{*cell}, nil
}

// judge turns the evidence of a trial into a cell.
func (t *trial) judge() (*result.Cell, error) {
	cell := t.known()
	if err := experiment.JudgeCell(t.env.Dir, cell, t.load.Beside()); err != nil {
		return nil, err
	}
	if cell.Recovery = t.recovery(); cell.Recovery != "" {
		cell.RecoveryMode = t.recoveryMode()
	}
	if err := t.measure(cell); err != nil {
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

// known is what the trial's cell says before it is judged.
func (t *trial) known() *result.Cell {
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
