package primary

import (
	"context"
	"errors"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/replicator"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	// epochChangeLimit bounds the requests for a new epoch, during which the main loop waits.
	epochChangeLimit = 20 * time.Second
	renewalPause     = time.Minute // between two changes of epoch that no fault forces
	agePeriod        = 5 * time.Minute
	prunePeriod      = 10 * time.Minute
)

// watchAge finds out when the old versions in a bucket begin to slow listings down.
func (m *monitor) watchAge(ctx context.Context) {
	p := m.primary
	if p.host.Bucket.Directory() != "" {
		return
	}
	for pause := time.Duration(0); m.ageNow.Await(ctx, pause); pause = agePeriod {
		at := replica.Position{Epoch: m.epoch.Number, TXID: p.writer.Status().TXID}
		if at.TXID > 0 && p.host.Replica.IsAged(ctx, at) {
			p.RenewEpoch()
		}
		p.host.Replica.IndexIfAged(ctx)
	}
}

// RenewEpoch asks for an epoch that builds on this one. Whoever does so asks again if that is left undone.
func (p *Primary) RenewEpoch() { p.renewNow.Send() }

func (p *Primary) renewEpoch() {
	m, status := p.monitor.Load(), p.writer.Status()
	isSound := status.TXID > 0 && !status.Damaged && !p.writer.Count().Closed && m.bucketError() == nil && !m.isOnProbation()
	if !isSound || time.Since(p.renewed) < renewalPause {
		return
	}
	p.host.Log.Info("starting a new epoch", "reason", "the bucket keeps the versions of deleted files, which slow down Litestream's listings")
	p.renewed, p.continues = time.Now(), true
	if err := p.changeEpoch(); err != nil {
		p.host.Log.Warn("cannot start a new epoch", "error", err)
	}
	p.continues = p.continues && p.writer.Count().Closed // then the replicator asks for another attempt
}

// changeEpoch moves the running primary to a new epoch. The application keeps running.
func (p *Primary) changeEpoch() error {
	h, old := p.host, p.monitor.Load()
	if err := p.checkReplaceable(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), epochChangeLimit)
	defer cancel()
	history, err := h.Replica.History(ctx)
	if err != nil {
		return err
	}
	if next, err := h.Replica.Successor(ctx, old.epoch); err != nil || next != nil {
		old.checkedClaims(context.Background(), next, time.Now(), err)
		return errors.Join(err, errors.New("this host is no longer known to be the primary"))
	}
	continues := p.continues && !p.writer.Status().Damaged
	p.writer.Leave(continues)
	e, err := h.NextEpoch(ctx, history, old.epoch.Database, nil)
	if err != nil {
		return err
	}
	continues = continues && e.Parent != nil && e.Parent.Epoch == old.epoch.Number
	return p.enter(ctx, replicator.Entry{Epoch: e, Continues: continues, Last: old.report()})
}

// checkReplaceable fails if the file at the path is no longer the one that was admitted. It also
// tries the write lock: while a long transaction has that, each attempt would waste an epoch.
func (p *Primary) checkReplaceable() error {
	if err := p.writer.InPlace(); err != nil {
		return err
	}
	return p.writer.PrepareWrites()
}

// enter moves the databases and the heartbeats of a running primary to an epoch that has started.
func (p *Primary) enter(ctx context.Context, entry replicator.Entry) error {
	old := p.monitor.Load()
	if err := p.writer.Prepare(ctx, entry); err != nil {
		return err
	}
	old.stop()
	p.writer.Enter()
	p.continues = false
	m := p.newMonitor(entry.Epoch)
	m.state, m.probation = old.state, old.probation
	began := time.Now()
	next, err := p.keeper.Enter(context.Background(), entry.Epoch, m.report) // after a failure, the monitor's next heartbeat does the same
	m.checkedClaims(context.Background(), next, began, err)
	if err != nil {
		m.beatNow.Send()
	}
	_, err = p.startMonitor(m)
	return err
}

// prune is the one retention. It deletes expired epochs, and what has expired in this one.
func (m *monitor) prune(ctx context.Context) {
	p := m.primary
	h := p.host
	for pause := time.Minute; wait.Sleep(ctx, min(pause, h.Retention)); {
		if status := p.writer.Status(); !status.Ready || status.Alarms.Has(alarm.SQLiteUnrestorable) {
			continue
		}
		deleted, err := h.Replica.Prune(ctx, m.epoch, time.Now().Add(-h.Retention))
		pause = prunePeriod
		if len(deleted) > 0 {
			h.Log.Info("deleted expired epochs", "epochs", deleted)
		}
		if err == nil {
			err = p.writer.Prune(ctx, time.Now().Add(-h.Retention))
			err = errors.Join(err, h.Replica.PruneReports(ctx, m.epoch.Node, !h.Automatic || m.readiness().Ready))
		}
		if err != nil && ctx.Err() == nil {
			h.Log.Warn("cannot apply retention", "error", err)
		}
	}
}
