package instance

import (
	"context"
	"errors"
	"os"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// clientAccess owns pg_hba.conf on tmpfs and decides whether clients may connect.
type clientAccess struct {
	*env
	config     *pgConfig
	postmaster *postmaster

	mu           sync.Mutex
	mode         accessMode
	closings     uint64 // see ticket
	rulesVersion uint64 // incremented when the rules change
	rules        rulesCheck
}

// newClientAccess does no I/O.
func newClientAccess(en *env, config *pgConfig, pm *postmaster) *clientAccess {
	return &clientAccess{env: en, config: config, postmaster: pm}
}

// storedMode returns the access mode that the previous agent process left.
func (ac *clientAccess) storedMode() accessMode {
	text, err := os.ReadFile(ac.hbaPath())
	for _, d := range []accessMode{accessOpen, accessReadOnly} {
		if err == nil && strings.HasPrefix(string(text), hbaHeader(d)) {
			return d
		}
	}
	return accessClosed
}

func (ac *clientAccess) currentMode() accessMode {
	ac.mu.Lock()
	defer ac.mu.Unlock()
	return ac.mode
}

// closeAndDisconnect rejects new clients and terminates existing ones. It needs neither SQL
// nor a disk.
func (ac *clientAccess) closeAndDisconnect() {
	ac.writeClosed()
	s := ac.postmaster.current()
	if s == nil {
		return
	}
	hup := func() {
		if err := proc.Signal(s.Process, syscall.SIGHUP); err != nil {
			ac.log.Error("cannot close client access", "error", err)
		}
	}
	late := !proc.Catches(s.PID, syscall.SIGHUP) // a starting server reads the closed rules anyway, so do not block on it
	if !late {
		hup()
	}
	ac.pollNow()
	ac.wg.Add(1)
	go func() {
		defer ac.wg.Done()
		if late {
			hup()
		}
		ac.disconnectClients(ac.ctx, s, disconnectPeriod)
	}()
}

// disconnectPeriod covers clients that authenticated just before access closed. The monitor
// catches later ones.
const disconnectPeriod = 500 * time.Millisecond

// disconnectClients keeps terminating client sessions for the given time, or until access
// opens.
func (ac *clientAccess) disconnectClients(ctx context.Context, s *server, during time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, during)
	defer cancel()
	_ = wait.Until(ctx, 25*time.Millisecond, func() bool {
		if ac.postmaster.current() != s || ac.currentMode() != accessClosed {
			return true
		}
		for _, p := range proc.Children(ac.cfg.DataDir, s.PID) {
			if isClient(p) {
				_ = proc.Signal(p, syscall.SIGTERM)
			}
		}
		return false
	})
}

// writeClosed writes the closed rules and invalidates all tickets. It does not reload the
// server.
func (ac *clientAccess) writeClosed() {
	ac.mu.Lock()
	defer ac.mu.Unlock()
	ac.closings++
	if err := ac.writeLocked(accessClosed); err != nil {
		ac.log.Error("cannot close client access", "error", err)
	}
}

// ticket returns a token for open that the next closing invalidates.
func (ac *clientAccess) ticket() uint64 {
	ac.mu.Lock()
	defer ac.mu.Unlock()
	return ac.closings
}

// open admits clients to a running managed server, unless access was closed after ticket seq
// was taken.
func (ac *clientAccess) open(d accessMode, seq uint64) error {
	s := ac.postmaster.current()
	if s == nil || !s.managed {
		return nil
	}
	ac.mu.Lock()
	if ac.closings != seq {
		ac.mu.Unlock()
		return nil
	}
	err := ac.writeLocked(d)
	ac.mu.Unlock()
	ac.pollNow()
	return errors.Join(err, proc.Signal(s.Process, syscall.SIGHUP))
}

// writeLocked writes pg_hba.conf on tmpfs. The caller holds mu.
func (ac *clientAccess) writeLocked(d accessMode) error {
	if err := ac.writeVolatile(ac.hbaPath(), []byte(hbaText(d, ac.config.userConfig().HBA, false))); err != nil {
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
	of   *server
	at   uint64
	good bool
}

// checkRules asks the server once per version whether the open rules parse. After an error it
// keeps the previous rules, which reject clients.
func (ac *clientAccess) checkRules(ctx context.Context, c *pgx.Conn, s *server) (rejected bool, err error) {
	ac.mu.Lock()
	at, have, closed := ac.rulesVersion, ac.rules, ac.mode == accessClosed
	ac.mu.Unlock()
	if closed {
		return false, nil
	}
	if have.of == s && have.at == at {
		return !have.good, nil
	}
	var good bool
	if err := c.QueryRow(ctx, "SELECT NOT EXISTS (SELECT FROM pg_hba_file_rules WHERE error IS NOT NULL)").Scan(&good); err != nil {
		return false, err
	}
	ac.mu.Lock()
	defer ac.mu.Unlock()
	ac.rules = rulesCheck{s, at, good}
	return !good, nil
}

// enforce terminates client sessions that the access mode does not allow.
func (ac *clientAccess) enforce(s *server, primary bool, clients int) {
	if clients == 0 || !s.managed || ac.currentMode().admitsClients(primary) {
		return
	}
	for _, p := range proc.Children(ac.cfg.DataDir, s.PID) {
		if isClient(p) {
			_ = proc.Signal(p, syscall.SIGTERM)
		}
	}
}

func (ac *clientAccess) load() {
	ac.mu.Lock()
	defer ac.mu.Unlock()
	ac.mode = ac.storedMode()
}

// refreshRules rewrites pg_hba.conf if the user's rules changed. It does not reload the
// server.
func (ac *clientAccess) refreshRules() error {
	ac.mu.Lock()
	defer ac.mu.Unlock()
	text, err := os.ReadFile(ac.hbaPath())
	if err != nil || string(text) != hbaText(ac.mode, ac.config.userConfig().HBA, false) {
		err = ac.writeLocked(ac.mode)
		ac.rulesVersion++
		err = errors.Join(err, ac.writeVolatile(ac.identPath(), []byte(ac.config.identText()))) // an upgrade may add roles
	}
	return err
}

// acceptsWrites reports whether access is open and s has accepted the current rules.
func (ac *clientAccess) acceptsWrites(s *server) bool {
	ac.mu.Lock()
	defer ac.mu.Unlock()
	return ac.mode == accessOpen && ac.rules == rulesCheck{s, ac.rulesVersion, true}
}
