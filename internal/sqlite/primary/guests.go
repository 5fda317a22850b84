package primary

import (
	"context"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/guard"
)

// pauseLimit is how long a handover waits for a transaction of a guest to end.
const pauseLimit = 10 * time.Second

// stopOnRequest hands the role to a guest if there is one, and otherwise to whichever host takes it.
func (p *Primary) stopOnRequest() error {
	p.host.Dir.MarkStopping()
	if !p.guests.Close() {
		if p.app.process != nil {
			p.prepareStop(p.app.process)
		}
		return p.shutDown(ending{})
	}
	p.app.service.Ended(nil)
	p.app.process.Stop(p.Lease, p.host.StopTimeout) // the guest serves meanwhile
	p.prepareStop(nil)
	return p.shutDown(ending{toGuest: p.pauseGuests()})
}

// pauseGuests reports whether a guest waits to take over. Its application then holds no write lock, which the next primary needs.
func (p *Primary) pauseGuests() (waits bool) {
	survived := p.app.process != nil && p.app.process.Survived
	if survived || p.writer.InPlace() != nil || p.monitor.Load().isClaimed() {
		return false
	}
	ctx, cancel := context.WithTimeout(p.Lease, pauseLimit)
	defer cancel()
	err := p.local.openWriteLocks()
	if err == nil {
		err = dbfile.BetweenTransactions(ctx, p.local.writeLocks, func() { waits = p.guests.Pause() })
	}
	if err != nil {
		p.host.Log.Warn("cannot hand over without a restart of the other version", "error", err)
	}
	if waits {
		p.host.Log.Info("handing over to the other holdfast process on this host")
	}
	return waits
}

// openWriteLocks leaves them to release.
func (w *localWriter) openWriteLocks() error {
	for _, db := range w.Connections() {
		l, err := db.OpenWriteLock()
		if err != nil {
			return err
		}
		w.writeLocks = append(w.writeLocks, l)
	}
	return nil
}

// stopApplications stops the primary's own and those of its guests, which all get grace.
func (p *Primary) stopApplications(grace time.Duration) {
	var guests sync.WaitGroup
	guests.Go(func() { p.guests.Stop(p.Lease, grace) })
	p.app.process.Stop(p.Lease, grace)
	guests.Wait()
}

// startOrAdopt continues the application that this process ran as a guest, if that still waits.
func (p *Primary) startOrAdopt(spec guard.Spec) (*guard.Application, error) {
	p.host.StandIn.Close()
	if p.host.Guest.HasApplication() && p.guests.Mark() != nil { // its guard does not hold the lock
		p.host.Guest.End()
	}
	if app := p.host.Guest.Adopt(p.Admit); app != nil {
		p.host.Log.Info("took over from the other holdfast process, resuming the application")
		return app, nil
	}
	return guard.Start(spec)
}
