// Package conversion checks, rehearses and runs the conversion of a data directory to a later major
// version.
package conversion

import (
	"sync/atomic"

	"path/filepath"

	"github.com/holdfast-db/holdfast/internal/node/instance/databases"
	"github.com/holdfast-db/holdfast/internal/node/instance/localwal"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/node/instance/staging"
	"github.com/holdfast-db/holdfast/internal/node/instance/worker"
)

// Upgrader checks and converts this member's data directory in a major upgrade.
type Upgrader struct {
	*pgenv.Env
	config     *pgconf.Config
	postmaster *postmaster.Postmaster
	sessions   *session.Sessions
	walCache   *localwal.Cache
	staging    *staging.Area
	databases  *databases.Databases
	work       *worker.Queue

	converting atomic.Bool
}

// Converting is the source of pgenv.Env.Converting.
func (up *Upgrader) Converting() bool { return up.converting.Load() }

// New does no I/O.
func New(en *pgenv.Env, config *pgconf.Config, pm *postmaster.Postmaster, ss *session.Sessions, walCache *localwal.Cache,
	area *staging.Area, db *databases.Databases, work *worker.Queue) *Upgrader {
	return &Upgrader{Env: en, config: config, postmaster: pm, sessions: ss, walCache: walCache,
		staging: area, databases: db, work: work}
}

func (up *Upgrader) upgradeLogPath() string { return filepath.Join(up.StateDir, "pg_upgrade.log") }
