package sqlite

import (
	"context"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// This file carries the shipped plan out on the simulator's abstract files, and has the programs that write outside the application.

// CarryOut mirrors the steps of the files' owner.
func (d simDisk) CarryOut(ctx context.Context, r plan.Request) error {
	defer d.do(func() { d.writesLocked = false })
	var file plan.File
	for d.powered.Err() == nil {
		d.observe(&file)
		step := plan.Next(r, file)
		if step == plan.Done {
			return nil
		}
		if err := d.perform(ctx, step, &file); err != nil {
			return err
		}
		d.afterStep(step)
	}
	return d.powered.Err()
}

func (d simDisk) observe(f *plan.File) {
	saved := d.node.host.Dir.State
	f.Role, f.SealAtStart = d.node.host.Role(), saved.SealAtStart
	d.do(func() {
		f.Vouched = saved.Updating || d.end.TXID > 0
		switch {
		case !d.exists:
			f.Content = dbfile.Missing
		case d.sealed:
			f.Content = dbfile.Sealed
		default:
			f.Content = dbfile.Writable
		}
	})
}

func (d simDisk) perform(ctx context.Context, step plan.Step, f *plan.File) error {
	end, known := d.SealedEnd(ctx)
	switch step {
	case plan.Distrust:
		d.change(func() { d.end = replica.Position{} })
	case plan.Seal:
		d.change(func() {
			d.sealed, d.unsynced = true, 0
			if d.staged.Epoch == d.db.marker.Epoch && d.stagedAt == d.wal {
				d.end = d.staged
			}
		})
	case plan.Checkpoint:
		f.Checkpointed = true
	case plan.Unseal:
		d.change(func() { d.sealed = false })
	case plan.Assess:
		included, err := d.node.host.Replica.Includes(ctx, end)
		d.do(func() {
			switch {
			case known && included:
				f.Commits = plan.InHistory
			case d.db.head == nil:
				f.Commits = plan.None
			default:
				f.Commits = plan.Own
			}
		})
		return err
	case plan.Keep:
		f.Kept = true
		d.change(func() { d.kept = append(d.kept, d.db) })
	case plan.Continue:
		return d.node.host.Dir.Save(statedir.State{Role: replica.RoleStandby, Database: d.db.marker.Database, Position: end})
	case plan.Discard:
		return d.node.host.Dir.Save(statedir.State{Role: replica.RoleStandby, Updating: true})
	default:
		return fmt.Errorf("the simulated file has no step %q", step)
	}
	return nil
}

func (d simDisk) SealedEnd(context.Context) (end replica.Position, known bool) {
	d.do(func() { end, known = d.end, d.sealed && d.end.TXID > 0 })
	return end, known
}

// crashPoint asks the test to cut a host's power while that host waits between two steps.
type crashPoint struct {
	host *simHost
	step plan.Step
	done chan struct{}
}

func (b *boot) afterStep(step plan.Step) {
	var due bool
	b.change(func() {
		b.stepsToCrash--
		due = b.stepsToCrash == 0
	})
	if due {
		point := crashPoint{b.simHost, step, make(chan struct{})}
		b.crashes <- point
		<-point.done
	}
}

// writeOutside commits as a program outside the application, unless SQLite would refuse or make it wait.
func (b *boot) writeOutside() {
	if b.scratch != "" {
		b.writeRowOutside()
		return
	}
	b.change(func() {
		switch {
		case !b.booted || b.db.marker.Database == "" || b.writesLocked || b.full || b.committing != nil:
		case b.sealed && !b.brokenSeals:
			b.refused++
		default:
			if b.state.Role == replica.RoleStandby {
				b.violate("the standby %s accepts a commit", b.name)
			}
			b.commit()
			b.outside++
		}
	})
}

// runCron commits now and then in every role, also while holdfast is stopped.
func (b *boot) runCron() {
	for wait.Sleep(b.powered, 1+b.upTo(cronPause)) {
		b.writeOutside()
	}
}

// openConsole starts a program that keeps the file open, and commits now and then until the next power cut.
func (h *simHost) openConsole(pause time.Duration) {
	var b *boot
	h.do(func() { b, h.boot.console = h.boot, true })
	h.running.Go(func() {
		for wait.Sleep(b.powered, 1+h.upTo(pause)) {
			b.writeOutside()
		}
	})
}
