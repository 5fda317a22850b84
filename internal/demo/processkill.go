//go:build linux

package demo

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab"
	"github.com/holdfast-db/holdfast/internal/lab/check"
	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/history"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/provision/localcluster"
)

const (
	kills       = 3
	loadBefore  = 2 * time.Second
	loadAfter   = 3 * time.Second
	killTimeout = 2 * time.Minute // for one repetition, including the rejoin
)

// ProcessKill starts three nodes on loopback and kills the primary under a logged
// write load. It tests failover, not durability: the page cache survives a kill.
type ProcessKill struct {
	Dir         string // the run directory, made by lab.Create
	Cluster     localcluster.Options
	Environment map[string]string
	Progress    lab.Progress
}

// Run writes run.json and returns the run. After an error the run holds the
// repetitions that have a result, and is nil if the cluster did not start.
func (p *ProcessKill) Run(ctx context.Context) (_ *result.Run, err error) {
	started := time.Now()
	run := &result.Run{
		Schema: result.Schema, Study: result.StudyDemo, Started: started.UTC().Format(time.RFC3339),
		Command: "holdfast demo --process-kill", Environment: p.Environment,
	}
	p.Cluster.Progress = p.Progress.Live
	c, err := localcluster.Start(ctx, p.Cluster)
	if err != nil {
		return nil, fmt.Errorf("start the local cluster: %w", err)
	}
	defer func() { err = errors.Join(err, c.Stop()) }()
	if err := authorizeDriver(ctx, c); err != nil {
		return nil, fmt.Errorf("authorize the write load: %w", err)
	}
	for n := 1; n <= kills && err == nil; n++ {
		p.Progress.Live(fmt.Sprintf("killing the primary under load (%d of %d)", n, kills))
		cell := &result.Cell{
			Setup: "holdfast", Experiment: result.FaultNodeKill, Fault: result.FaultNodeKill, Evidence: result.EvidenceProcessKill,
			Params: map[string]any{"writers": writers, "rate": writeRate}, Promise: &result.Promise{Lose: result.LoseNothing},
			Repetition: n, Planned: n, History: experiment.HistoryFile(fmt.Sprintf("%04d", n)), StartedS: time.Since(started).Seconds(),
		}
		err = p.repetition(ctx, c, cell)
		if cell.Verdict != "" {
			run.Cells = append(run.Cells, *cell)
		}
	}
	if err == nil {
		run.Finished = time.Now().UTC().Format(time.RFC3339)
	}
	lab.Conclude(run)
	return run, errors.Join(err, result.Write(p.Dir, run))
}

// repetition reads the surviving writes after the failover and again after the killed
// node has rejoined. The first reading is judged even if the rejoin fails.
func (p *ProcessKill) repetition(ctx context.Context, c *localcluster.Cluster, cell *result.Cell) error {
	ctx, cancel := context.WithTimeoutCause(ctx, killTimeout, fmt.Errorf("timed out after %s", killTimeout))
	defer cancel()
	l, err := startLoad(ctx, c, p.Dir, cell.History)
	if err != nil {
		return fmt.Errorf("start the write load: %w", err)
	}
	killed, err := killPrimary(ctx, c, l)
	if err := errors.Join(err, l.stop(ctx)); err != nil {
		return err
	}
	cell.RecoveryMode, cell.Recovery = result.RecoveryAutomatic, "automatic failover from node "+killed.Name
	cell.Events = []result.Event{{Kind: result.EventFault, What: "the primary's agent and Postgres were killed"}}
	found := &experiment.Survivors{WindowMs: loadAfter.Milliseconds()}
	if err := readSurvivors(ctx, c, found, check.FirstScan, check.FirstIndex); err != nil {
		return err
	}
	p.Progress.Live("restarting node " + killed.Name + " as a standby")
	if err = killed.Start(); err == nil {
		err = c.WaitHealthy(ctx)
	}
	if err == nil {
		err = readSurvivors(ctx, c, found, check.SecondScan, check.SecondIndex)
	}
	return errors.Join(err, experiment.Record(p.Dir, cell, found))
}

func killPrimary(ctx context.Context, c *localcluster.Cluster, l *load) (*localcluster.Node, error) {
	if err := l.run(ctx, loadBefore); err != nil {
		return nil, fmt.Errorf("write before the kill: %w", err)
	}
	primary, err := c.Primary(ctx)
	if err != nil {
		return nil, err
	}
	l.collector.Mark(history.MarkCut)
	if err := primary.Kill(); err != nil {
		return nil, err
	}
	l.collector.Mark(history.MarkDead)
	if err := l.run(ctx, loadAfter); err != nil {
		return nil, fmt.Errorf("write after killing node %s: %w", primary.Name, err)
	}
	return primary, nil
}
