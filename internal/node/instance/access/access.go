// Package access opens and closes client access, through pg_hba.conf and by ending sessions.
package access

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/postgres/hba"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Access owns pg_hba.conf on tmpfs and decides whether clients may connect.
type Access struct {
	*pgenv.Env
	config     *pgconf.Config
	postmaster *postmaster.Postmaster

	mu           sync.Mutex
	mode         pgconf.AccessMode
	closings     uint64 // see ticket
	rulesVersion uint64 // incremented when the rules change
	rules        rulesCheck
}

// New does no I/O.
func New(en *pgenv.Env, config *pgconf.Config, pm *postmaster.Postmaster) *Access {
	return &Access{Env: en, config: config, postmaster: pm}
}

// storedMode returns the access mode that the previous agent process left.
func (ac *Access) storedMode() pgconf.AccessMode {
	text, err := os.ReadFile(ac.HBAPath())
	for _, d := range []pgconf.AccessMode{pgconf.AccessOpen, pgconf.AccessReadOnly} {
		if err == nil && strings.HasPrefix(string(text), pgconf.HBAHeader(d)) {
			return d
		}
	}
	return pgconf.AccessClosed
}

// CurrentMode returns the mode that pg_hba.conf was last written with.
func (ac *Access) CurrentMode() pgconf.AccessMode {
	ac.mu.Lock()
	defer ac.mu.Unlock()
	return ac.mode
}

// CloseAndDisconnect rejects new clients and terminates existing ones. It needs neither SQL
// nor a disk.
func (ac *Access) CloseAndDisconnect() {
	ac.WriteClosed()
	s := ac.postmaster.Current()
	if s == nil {
		return
	}
	hup := func() {
		if err := proc.Signal(s.Process, syscall.SIGHUP); err != nil {
			ac.Log.Error("cannot close client access", "error", err)
		}
	}
	late := !proc.Catches(s.PID, syscall.SIGHUP) // a starting server reads the closed rules anyway, so do not block on it
	if !late {
		hup()
	}
	ac.PollNow()
	ac.Background.Go(func() {
		if late {
			hup()
		}
		ac.disconnectClients(ac.Lifetime, s, disconnectPeriod)
	})
}

// disconnectPeriod covers clients that authenticated just before access closed. The monitor
// catches later ones.
const disconnectPeriod = 500 * time.Millisecond

// disconnectClients keeps terminating client sessions for the given time, or until access
// opens.
func (ac *Access) disconnectClients(ctx context.Context, s *postmaster.Server, during time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, during)
	defer cancel()
	_ = wait.Until(ctx, 25*time.Millisecond, func() bool {
		if ac.postmaster.Current() != s || ac.CurrentMode() != pgconf.AccessClosed {
			return true
		}
		for _, p := range proc.Children(ac.DataDir, s.PID) {
			if postmaster.IsClient(p) {
				_ = proc.Signal(p, syscall.SIGTERM)
			}
		}
		return false
	})
}

// WriteClosed writes the closed rules and invalidates all tickets. It does not reload the
// server.
func (ac *Access) WriteClosed() {
	ac.mu.Lock()
	defer ac.mu.Unlock()
	ac.closings++
	if err := ac.writeLocked(pgconf.AccessClosed); err != nil {
		ac.Log.Error("cannot close client access", "error", err)
	}
}

// Ticket returns a token for open that the next closing invalidates.
func (ac *Access) Ticket() uint64 {
	ac.mu.Lock()
	defer ac.mu.Unlock()
	return ac.closings
}

// Open admits clients to a running managed server, unless access was closed after ticket seq
// was taken.
func (ac *Access) Open(d pgconf.AccessMode, seq uint64) error {
	s := ac.postmaster.Current()
	if s == nil || !s.Managed {
		return nil
	}
	ac.mu.Lock()
	if ac.closings != seq {
		ac.mu.Unlock()
		return nil
	}
	err := ac.writeLocked(d)
	ac.mu.Unlock()
	ac.PollNow()
	return errors.Join(err, proc.Signal(s.Process, syscall.SIGHUP))
}

// WriteReadOnly writes the rules for a standby that is about to be launched.
func (ac *Access) WriteReadOnly() error {
	ac.mu.Lock()
	defer ac.mu.Unlock()
	return ac.writeLocked(pgconf.AccessReadOnly)
}

// writeLocked writes pg_hba.conf on tmpfs. The caller holds mu.
func (ac *Access) writeLocked(d pgconf.AccessMode) error {
	if err := ac.WriteVolatile(ac.HBAPath(), []byte(pgconf.HBAText(d, ac.config.UserConfig().HBA, false))); err != nil {
		return err
	}
	if ac.mode != d { // a repeated request needs no new check
		ac.mode = d
		ac.rulesVersion++
	}
	return nil
}

// rulesCheck records whether a server accepted one version of pg_hba.conf.
type rulesCheck struct {
	of   *postmaster.Server
	at   uint64
	good bool
}

// CheckRules asks the server once per version whether the open rules parse. After an error it
// keeps the previous rules, which reject clients.
func (ac *Access) CheckRules(ctx context.Context, c *pgx.Conn, s *postmaster.Server) (rejected bool, err error) {
	ac.mu.Lock()
	at, have, closed := ac.rulesVersion, ac.rules, ac.mode == pgconf.AccessClosed
	ac.mu.Unlock()
	if closed {
		return false, nil
	}
	if have.of == s && have.at == at {
		return !have.good, nil
	}
	var good bool
	if err := c.QueryRow(ctx, "SELECT NOT EXISTS (SELECT FROM pg_hba_file_rules WHERE error IS NOT NULL OR type IS NULL)").Scan(&good); err != nil {
		return false, err
	}
	ac.mu.Lock()
	defer ac.mu.Unlock()
	ac.rules = rulesCheck{s, at, good}
	return !good, nil
}

// Enforce terminates client sessions that the access mode does not allow.
func (ac *Access) Enforce(s *postmaster.Server, primary bool, clients int) {
	if clients == 0 || !s.Managed || ac.CurrentMode().AdmitsClients(primary) {
		return
	}
	for _, p := range proc.Children(ac.DataDir, s.PID) {
		if postmaster.IsClient(p) {
			_ = proc.Signal(p, syscall.SIGTERM)
		}
	}
}

// Load takes over the mode that the previous agent process left.
func (ac *Access) Load() {
	ac.mu.Lock()
	defer ac.mu.Unlock()
	ac.mode = ac.storedMode()
}

// HoldUntriedRules keeps the rules that the previous agent process left, if node.yaml has a new one that
// only a server can judge. A running Postgres would keep them too if it refused that one.
func (ac *Access) HoldUntriedRules() {
	text, _ := os.ReadFile(ac.HBAPath())
	shared, _ := ac.config.Shared.Get()
	mode, own := ac.CurrentMode(), ac.config.NodeConfig()
	rest, ok := strings.CutPrefix(string(text), pgconf.HBAText(mode, shared.HBA, false))
	left := strings.FieldsFunc(rest, func(r rune) bool { return r == '\n' })
	untried := func(rule string) bool { return hba.NeedsServer(rule) && !slices.Contains(left, rule) }
	if ok && mode != pgconf.AccessClosed && slices.ContainsFunc(own.HBA, untried) && len(pgconf.CheckHBA(left)) == 0 {
		own.HBA = left
		ac.config.SetUserConfig(own)
	}
}

// RefreshRules rewrites pg_hba.conf if the user's rules changed. It does not reload the
// server.
func (ac *Access) RefreshRules() error {
	ac.mu.Lock()
	defer ac.mu.Unlock()
	text, err := os.ReadFile(ac.HBAPath())
	if err != nil || string(text) != pgconf.HBAText(ac.mode, ac.config.UserConfig().HBA, false) {
		err = ac.writeLocked(ac.mode)
		ac.rulesVersion++
		err = errors.Join(err, ac.WriteVolatile(ac.IdentPath(), []byte(ac.config.IdentText()))) // an upgrade may add roles
	}
	return err
}

// AcceptsWrites reports whether access is open and s has accepted the current rules.
func (ac *Access) AcceptsWrites(s *postmaster.Server) bool {
	ac.mu.Lock()
	defer ac.mu.Unlock()
	return ac.mode == pgconf.AccessOpen && ac.rules == rulesCheck{s, ac.rulesVersion, true}
}
