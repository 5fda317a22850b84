package sqlite

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/application"
	"github.com/holdfast-db/holdfast/internal/sqlite/gate"
	"github.com/holdfast-db/holdfast/internal/sqlite/guard"
	"github.com/holdfast-db/holdfast/internal/sqlite/guest"
	"github.com/holdfast-db/holdfast/internal/sqlite/health"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Two processes of `run` share a volume while a deploy replaces one container with another. See package guest.

func (n *node) identity() guest.Identity {
	return guest.Identify(n.host.Path, n.host.Replica.URL(), n.host.Exec)
}

// prepareSharing precedes the lock of the state directory.
func (n *node) prepareSharing(ctx context.Context) {
	n.host.StandIn = application.NewStandIn(n.options.StandbyListen, n.host.HealthURL, func() bool {
		h := n.health()
		return h.Role == replica.RoleStandby && (h.Ready || h.Restoring)
	})
	n.host.Guest = guest.New(guest.Config{
		Identity: n.identity(), Log: n.host.Log, Async: n.host.Async, HealthURL: n.host.HealthURL, StopTimeout: n.host.StopTimeout, MaxPause: n.host.MaxPause, Precede: n.host.Precede,
		Spec: guard.Spec{Command: n.host.Exec, Environ: n.host.Environ, Stdin: n.host.Stdin, Stdout: n.host.Stdout, Stderr: n.host.Stderr},
		Welcomed: func(w guest.Welcome) {
			ownNetwork := w.Network != n.host.Guest.Network // otherwise the ports are the holder's until it ends
			if ownNetwork || n.host.PeerAddress != "" {     // the link's default would move to the next port for good
				_ = n.openPorts(ctx) // the attempt after the lock reports a failure
			}
			if ownNetwork && w.Role == replica.RoleStandby {
				n.openStandIn(ctx)
			} else {
				n.host.StandIn.Close()
			}
		},
	})
}

// visit runs the application beside that of the process which has the lock. It returns why it cannot.
// A deploy stops that process once this one looks healthy, so this one first shows that it could take its place.
func (n *node) visit(ctx context.Context) error {
	if !n.rehearsed {
		if err := n.rehearse(ctx); err != nil {
			return err
		}
		n.rehearsed = true
	}
	return n.host.Guest.Visit(ctx)
}

func (n *node) rehearse(ctx context.Context) error {
	if err := n.host.Disk.CheckPrograms(ctx); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, 4*replica.RequestTimeout)
	defer cancel()
	h, err := n.host.Replica.History(ctx)
	if err != nil {
		return fmt.Errorf("this process cannot read the bucket: %w", err)
	}
	if h.Newest == nil { // a probe would leave a file at a mistyped URL
		return fmt.Errorf("%s has no database: check the URL", n.host.Replica.URL())
	}
	if err := n.host.Replica.Probe(ctx, "guest"); err != nil {
		return fmt.Errorf("this process cannot write to the bucket: %w", err)
	}
	return nil
}

// outlastGuests follows the lock. The guests of a process that was killed may still use what it had lent them of its lease.
func (n *node) outlastGuests() {
	if n.host.Dir.MayHaveGuests() {
		time.Sleep(guest.Expiry)
		n.host.Dir.UnmarkGuests()
	}
}

func (n *node) openStandIn(ctx context.Context) {
	if err := n.host.StandIn.Open(ctx); err != nil {
		n.host.Log.Warn("cannot listen at --standby-listen", "error", err)
	}
}

// health is CurrentHealth for callers that may come before the lock.
func (n *node) health() health.Health {
	if h, isGuest := n.host.Guest.Health(); isGuest {
		return h
	}
	return n.host.CurrentHealth()
}

// syncAnywhere is sync for an application that may be a guest's. That asks the holder, and repeats it across a handover.
func (n *node) syncAnywhere(ctx context.Context, timeout time.Duration) (Synced, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	for n.host.Guest.HasApplication() {
		synced, err := Sync(ctx, n.host.Shown, timeout)
		if err == nil || !wait.Sleep(ctx, 50*time.Millisecond) {
			return synced, err
		}
	}
	return n.sync(ctx, timeout)
}

// serveGuest answers another process of `run` on the control socket.
func (n *node) serveGuest(w http.ResponseWriter, _ *http.Request) {
	if !n.host.Automatic {
		w.WriteHeader(http.StatusNotFound)
		return
	}
	upgrade(w, func(conn net.Conn) {
		h, guests := n.host.CurrentHealth(), n.host.Guests()
		gated := guests != nil && !n.host.Async && gate.Available() == nil
		guest.Answer(conn, n.identity(), guest.Welcome{Role: h.Role, Epoch: h.Epoch, Healthy: h.Healthy(), Gated: gated}, guests)
	})
}
