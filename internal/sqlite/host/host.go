// Package host is what the roles of one process share: its settings and files, its claims, and its reports in the bucket.
package host

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/alerts"
	"github.com/holdfast-db/holdfast/internal/sqlite/application"
	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/guard"
	"github.com/holdfast-db/holdfast/internal/sqlite/guest"
	"github.com/holdfast-db/holdfast/internal/sqlite/health"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/link"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sqlite/shipping"
)

// Host is the one process that manages a database file or a directory: what all its roles share.
type Host struct {
	Settings
	*localfile.Owner
	Disk  Disk
	Clock failover.Clock

	// These are set before the host takes a role.
	Dial          link.Dialer
	LinkKey       string
	LinkAddresses []string
	Receiver      *shipping.Receiver

	// These are nil unless it runs `run`.
	Guest   *guest.Guest
	StandIn *application.StandIn

	Observer *failover.Observer
	Notices  *alerts.Notifications
	Upstream Upstream

	Joined   atomic.Bool // the bucket holds this host's database, so the host may report itself
	Newcomer atomic.Bool // it started without a database of its own, and has never seen a primary run

	Memory

	health   atomic.Pointer[func() health.Health] // of the current role
	commands atomic.Pointer[Commands]             // nil unless it is the primary
	reported atomic.Bool                          // the bucket has its report as a standby
	rejected atomic.Pointer[rejectedLog]
	probe    DiskProbe
	tidyNow  routine.Signal
}

// Memory is what one role leaves for the next. Only the goroutine of the role uses it.
type Memory struct {
	Claims         int            // made by this process
	Stretched      time.Duration  // the lease for a slow bucket; 0 otherwise
	Fitted         time.Duration  // the lease that the renewals of its last run would have needed
	ConsentAfter   *replica.Epoch // whose last commits a person has given up
	StoppedCleanly bool           // its last run as the primary ended with every commit in the bucket
}

// New sends no request, and does not lock the state directory.
func New(ctx context.Context, typed string, access bucket.Options, settings Settings, log *slog.Logger) (*Host, error) {
	path, err := layout.Resolve(typed)
	if err != nil {
		return nil, err
	}
	access, err = access.Resolved(ctx) // a standby records it
	if err != nil {
		return nil, errkind.Invalid("%w", err)
	}
	r, err := replica.OpenWith(ctx, access, settings.Keys)
	if err != nil {
		return nil, errkind.Invalid("%w", err)
	}
	n := &Host{Settings: settings, Owner: localfile.NewOwner(path, access, r, log), Clock: guard.Clock, tidyNow: routine.NewSignal()}
	n.Disk, n.MayOffload = LocalDisk{n}, n.Joined.Load
	if n.Exclude, err = n.exclusions(typed); err != nil {
		return nil, err
	}
	n.ReportOwnFile = func(path string) { n.Notices.FoundOwnFile(path) }
	n.ReportStray = func(path string) { n.Notices.FoundStrayWrite(path) }
	return n, nil
}

// NewNotifications returns nil without --notify.
func (n *Host) NewNotifications() *alerts.Notifications {
	return alerts.New(n.Notify, alerts.Source{
		Replica: n.Replica, Dir: n.Dir, Log: n.Log, MaxLag: n.MaxLag, Health: n.CurrentHealth, Joined: n.Joined.Load,
		HearsPrimary: n.HearsPrimary, HeardPrimary: func() bool { return n.Receiver.State().Met },
	})
}

// ReportHealth makes f the source of the host's health.
func (n *Host) ReportHealth(f func() health.Health) { n.health.Store(&f) }

func (n *Host) CurrentHealth() health.Health {
	h := (*n.health.Load())()
	h.Alarms = append([]replica.Alarm{}, h.Alarms...)
	n.amendStarting(&h)
	n.Notices.Amend(&h)
	return h
}

// ReportWaiting shows in /health why the host has no role.
func (n *Host) ReportWaiting(cause error) {
	n.ReportHealth(func() health.Health {
		h := health.Starting()
		if cause != nil {
			h.Raise(alarm.SQLiteNoRole, cause)
			h.FailoverReason = cause.Error()
		}
		return h
	})
}
