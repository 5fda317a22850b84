package instance

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// login is a role and a database for the agent's sessions, which work in any database.
type login struct{ role, database string }

var defaultLogin = login{roleAgent, "postgres"}

// loginState remembers which login works.
type loginState struct {
	mu        sync.Mutex
	working   login
	databases []string // users' databases, the last resort
	blocked   bool     // a login has waited for a lock since defaultLogin last worked

	refusal atomic.Pointer[lockout]
}

// lockout is a server's refusal of every role.
type lockout struct {
	of  *server
	at  time.Time
	err error
}

// refusalPause keeps the agent's many polls from filling the server log with refused logins.
const refusalPause = time.Second

func (ls *loginState) current() login {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	return cmp.Or(ls.working, defaultLogin)
}

// candidates returns the roles and databases to try, the working ones first.
func (ls *loginState) candidates() (roles, databases []string) {
	first := func(x string, all []string) []string {
		return append([]string{x}, slices.DeleteFunc(all, func(y string) bool { return y == x })...)
	}
	l := ls.current()
	ls.mu.Lock()
	defer ls.mu.Unlock()
	return first(l.role, []string{roleAgent, roleRescue}), first(l.database, append([]string{defaultLogin.database, "template1"}, ls.databases...))
}

func (ls *loginState) setDatabases(names []string) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	ls.databases = names
}

func (ls *loginState) record(l login, err error) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	switch {
	case err == nil:
		ls.working, ls.blocked = l, ls.blocked && l != defaultLogin
	case errors.Is(err, errLoginBlocked):
		ls.blocked = true
	}
}

func (ls *loginState) wasBlocked() bool {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	return ls.blocked
}

// connect opens an agent session with agentSettings and the given names and values. If the
// role or the database is unusable, it tries the others.
func (ss *sessions) connect(ctx context.Context, params ...string) (*pgx.Conn, error) {
	s := ss.postmaster.current()
	if r := ss.logins.refusal.Load(); r != nil && r.of == s && time.Since(r.at) < refusalPause {
		return nil, r.err
	}
	var first error
	roles, databases := ss.logins.candidates()
	for len(roles) > 0 && len(databases) > 0 {
		c, err := ss.connectAs(ctx, login{roles[0], databases[0]}, params...)
		switch {
		case roleRefused(err):
			roles = roles[1:]
		case databaseRefused(err):
			databases = databases[1:]
		default:
			return c, err
		}
		first = cmp.Or(first, err)
	}
	if len(roles) == 0 {
		ss.logins.refusal.Store(&lockout{s, time.Now(), first})
	}
	return nil, first
}

// roleRefused reports whether the role is missing, may not log in, or is no superuser.
func roleRefused(err error) bool {
	var pg *pgconn.PgError
	if !errors.As(err, &pg) {
		return false
	}
	// Only InitProcess and the postmaster apply a connection limit to superusers.
	limited := pg.Code == "53300" && slices.Contains([]string{"InitializeSessionUserId", "CheckMyDatabase", "InitPostgres"}, pg.Routine)
	return pg.Code == "28000" || pg.Code == "42501" || limited
}

// databaseRefused reports whether the database is missing, closed or locked.
func databaseRefused(err error) bool {
	return slices.Contains([]string{"3D000", "55000", lockNotAvailable}, sqlState(err))
}

const lockNotAvailable = "55P03"

// errLoginBlocked stands in for lock_timeout, which does not apply during a login. DROP
// DATABASE, a rename and use as a template all block logins while they wait for sessions to end.
var errLoginBlocked = &pgconn.PgError{Severity: "FATAL", Code: lockNotAvailable, Message: "the database or a system catalog is locked"}

// blockedLoginInterval is how often a slow login is checked for a lock wait.
const blockedLoginInterval = 250 * time.Millisecond

// connectAs tries one login, and makes it the current one if it works.
func (ss *sessions) connectAs(ctx context.Context, l login, params ...string) (*pgx.Conn, error) {
	if ss.logins.wasBlocked() && ss.loginWaits(l) {
		return nil, errLoginBlocked // each abandoned attempt would hold a connection slot
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	watch := time.AfterFunc(blockedLoginInterval, func() {
		if wait.Until(ctx, blockedLoginInterval, func() bool { return ss.loginWaits(l) }) == nil {
			cancel(errLoginBlocked)
		}
	})
	defer watch.Stop()
	c, err := ss.dial(ctx, l, params)
	if err != nil && errors.Is(context.Cause(ctx), errLoginBlocked) {
		err = errLoginBlocked
	}
	ss.logins.record(l, err)
	return c, err
}

// loginWaits reports whether a process title shows such a login waiting for a lock.
func (ss *sessions) loginWaits(l login) bool {
	s := ss.postmaster.current()
	return s != nil && slices.ContainsFunc(proc.Children(ss.cfg.DataDir, s.PID), func(p proc.Process) bool {
		_, activity, _ := strings.Cut(p.Title, ": "+l.role+" "+l.database+" [local] ")
		return activity == "startup waiting" || activity == "authentication waiting"
	})
}

// lockedOut reports whether sessions.connect found no usable login.
func lockedOut(err error) bool { return roleRefused(err) || databaseRefused(err) }

// connectToInspect opens a session in a user's database, which waits for nobody.
func connectToInspect(ctx context.Context, like *pgx.Conn, database string) (*pgx.Conn, error) {
	return pgsession.OpenIn(ctx, like.Config(), database, "application_name", inspectApplication, "lock_timeout", "100ms", "statement_timeout", "2s")
}
