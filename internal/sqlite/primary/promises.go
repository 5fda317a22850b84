package primary

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/promise"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
)

func (m *Monitor) askPromise(ctx context.Context, to replica.Report, asked failover.Instant) error {
	ctx, cancel := context.WithTimeout(ctx, m.p.keeper.Lease/2)
	defer cancel()
	answer, err := promise.Ask(ctx, m.p.AskPeer, m.p.Token, to, m.Epoch.Number)
	if err != nil {
		return err
	}
	if answer == failover.TakingOver {
		m.p.keeper.Declined(to.Member(), asked)
		if m.p.Lease.LastPause().Lasts() { // other programs' commits would be lost until the file is sealed
			m.p.replaced.Store(true)
			m.p.Lease.End()
		}
		return errors.New("it reaches the bucket while this host does not, and is about to take over")
	}
	m.p.keeper.Promised(to.Member(), asked)
	return nil
}

// gatherPromises asks every host that has reported an address, and keeps the roster up to date.
// It does not wait for the log, which may be a file on a busy disk.
func (m *Monitor) gatherPromises(ctx context.Context) {
	period := failover.RenewalPeriod(m.p.keeper.Lease) / 2
	var jobs sync.WaitGroup
	defer jobs.Wait()
	jobs.Go(func() {
		routine.Every(ctx, period, func() {
			request, cancel := m.connected(ctx)
			defer cancel()
			var reachable bool // otherwise the roster must stay as it is, for a host that returns
			if m.update(func() { reachable = m.beatErr == nil && m.claimErr == nil }); reachable && m.p.keeper.UpdateRoster(request) {
				go m.p.Log.Info("hosts that promise", "hosts", m.p.keeper.Roster())
				m.beatNow.Send()
			}
		})
	})
	failing := map[string]bool{} // guarded by m.mu
	routine.Every(ctx, period, func() {
		asked := m.p.Clock()
		for _, host := range m.p.hosts.sightings(time.Now()) {
			if host.Address == "" {
				continue
			}
			jobs.Go(func() {
				err := m.askPromise(ctx, host.Report, asked)
				if err != nil && host.Role == replica.RoleStopped {
					m.p.keeper.Forget(host.Member())
				}
				var known bool
				m.update(func() {
					known = failing[host.Node]
					failing[host.Node] = err != nil && (host.Fresh || known)
				})
				if err != nil && host.Fresh && !known && ctx.Err() == nil {
					go m.p.Log.Warn("no promise", "host", host.Host, "address", host.Address, "error", err)
				}
			})
		}
	})
}
