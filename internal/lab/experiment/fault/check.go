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
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	// transientReadTimeout is how long a read of the survivors is retried after setup.ErrTransient.
	transientReadTimeout = 30 * time.Second
	// sustainedWindow is the longest window over which a write rate must hold to count as recovered.
	sustainedWindow = 10 * time.Second
)

// check is phase 5. It reads which ids the database still has, and judges them against the history.
// A write is lost if the history says that it was acknowledged and any read lacks its id.
//
// If the lab fails during this phase, there is no cell, unless the saved read already breaks the promise.
func (t *trial) check(ctx context.Context) ([]result.Cell, error) {
	labErr := t.readSurvivors(ctx)
	labErr = errors.Join(labErr, t.load.Stop(ctx))
	if labErr != nil && !t.survivorsSaved {
		return nil, labErr
	}
	cell, err := t.judge()
	if err != nil {
		return nil, errors.Join(labErr, err)
	}
	if labErr != nil {
		if cell.Verdict != result.Broken {
			return nil, labErr
		}
		cell.Why += " Then the lab itself failed: " + labErr.Error()
	}
	if labErr != nil || t.needsRedeploy(cell) {
		return []result.Cell{*cell}, experiment.ErrSpent
	}
	return []result.Cell{*cell}, nil
}

// readSurvivors stops the load and reads the surviving ids on the primary. It then rejoins the
// failed members and, if the drill asks for it, reads the ids again. Each read is saved.
func (t *trial) readSurvivors(ctx context.Context) error {
	t.survivors.WindowMs = min(sustainedWindow, t.seconds("after_s")).Milliseconds()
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
	// Save before the rejoin, so that a loss counts even if the lab fails later.
	if err := t.saveSurvivors(); err != nil || t.survivors.Why != "" {
		return err
	}
	second, err := t.rejoin(ctx)
	if err != nil || !second.enabled {
		return err
	}
	if t.rejoinErr != nil {
		second.host = nil // read the primary instead
	}
	if err := t.readIDs(ctx, second.host, check.SecondScan, check.SecondIndex); err != nil {
		return err
	}
	return t.saveSurvivors()
}

// readIDs adds the ids on host (the primary if nil) to the survivors, by sequential scan and by index.
// If the data is unreadable or no server is up, the read is empty, so every acknowledged write
// counts as lost. Any other error is a failure of the lab.
func (t *trial) readIDs(ctx context.Context, host place.Host, scan, index check.Source) error {
	ids, err := t.readOnce(ctx, host)
	for began := time.Now(); errors.Is(err, setup.ErrTransient) && time.Since(began) < t.env.Timeout(transientReadTimeout); {
		t.env.Trace("the survivors cannot be read yet: %v", err)
		if !wait.Sleep(ctx, time.Second) {
			return context.Cause(ctx)
		}
		ids, err = t.readOnce(ctx, host)
	}
	switch {
	case errors.Is(err, setup.ErrTransient), errors.Is(err, setup.ErrDataUnreadable):
		t.survivors.Why = "the survivors cannot be read: " + err.Error()
		t.markUnrecovered(err)
	case setupTimedOut(ctx, err, setup.ErrNoStart):
		t.survivors.Why = err.Error()
		t.markUnrecovered(err)
	case err != nil:
		return fmt.Errorf("read the survivors: %w", err)
	}
	if t.env.Kind.Reads(setup.BySequence) {
		t.survivors.Add(scan, ids[setup.BySequence])
	}
	if t.env.Kind.Reads(setup.ByIndex) {
		t.survivors.Add(index, ids[setup.ByIndex])
	}
	return nil
}

// readOnce queries the ledger table, without retries.
func (t *trial) readOnce(ctx context.Context, host place.Host) (ids map[setup.Scan][]uint64, err error) {
	ids = map[setup.Scan][]uint64{}
	sink := func(s setup.Scan, id uint64) { ids[s] = append(ids[s], id) }
	if host == nil {
		return ids, t.env.System.(setup.Ledger).Survivors(ctx, experiment.LedgerTable, sink)
	}
	o, err := experiment.As[setup.MemberReader](t.env)
	if err != nil {
		return nil, err
	}
	return ids, o.SurvivorsOn(ctx, host, experiment.LedgerTable, sink)
}

// saveSurvivors writes the reads so far beside the history, where judge and `lab recheck` find them.
func (t *trial) saveSurvivors() error {
	t.survivors.Cell, t.survivors.Beside = t.unjudgedCell(), t.load.Beside()
	err := t.survivors.Write(t.env.Dir, experiment.HistoryFile(t.env.Key))
	t.survivorsSaved = t.survivorsSaved || err == nil
	return err
}

// judge builds the cell. experiment.JudgeCell reads the saved history and survivors, and package
// check compares them. A promise that held counts as unknown if no fault took effect.
func (t *trial) judge() (*result.Cell, error) {
	cell := t.unjudgedCell()
	if err := experiment.JudgeCell(t.env.Dir, cell, t.load.Beside()); err != nil {
		return nil, err
	}
	cell.Recovery = t.describeRecovery()
	if cell.Recovery != "" {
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

// unjudgedCell returns a cell with the fault, the setup's promise and the history's path.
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

// needsRedeploy reports whether the trial left the setup unfit for another cell.
func (t *trial) needsRedeploy(cell *result.Cell) bool {
	incomplete := t.unrecovered() || t.rejoinErr != nil
	// Two primaries can leave a setup unable to fail over, as when Patroni's sync key names the loser.
	splitBrain := t.hasSecondDriver() && cell.Metrics["lost"] > 0
	return incomplete || splitBrain || t.env.Kind.Control || t.drill.archive
}
