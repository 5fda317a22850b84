package instance

import (
	"path/filepath"
)

// upgrader checks and converts this member's data directory in a major upgrade.
type upgrader struct {
	*env
	config     *pgConfig
	postmaster *postmaster
	sessions   *sessions
	walCache   *walCache
	staging    *stagingArea
	databases  *databases
	work       *worker
}

// newUpgrader does no I/O.
func newUpgrader(en *env, config *pgConfig, pm *postmaster, ss *sessions, walCache *walCache,
	area *stagingArea, db *databases, work *worker) *upgrader {
	return &upgrader{env: en, config: config, postmaster: pm, sessions: ss, walCache: walCache,
		staging: area, databases: db, work: work}
}

func (up *upgrader) upgradeLogPath() string { return filepath.Join(up.cfg.StateDir, "pg_upgrade.log") }
