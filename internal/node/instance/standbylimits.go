package instance

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// defaultLimits are Postgres's built-in values.
var defaultLimits = wal.Limits{100, 8, 10, 0, 64}

// serverLimits are the values of wal.LimitNames that a server runs with.
type serverLimits struct {
	values    wal.Limits
	inherited [len(wal.LimitNames)]bool // set on the command line, above the configured value
}

func (c *confFiles) limits() (l wal.Limits) {
	for i, name := range wal.LimitNames {
		l[i] = c.integer(name, defaultLimits[i])
	}
	return l
}

// startLimits returns the limits for the next start. A standby needs at least those in pg_control.
// A primary uses its configuration, except that it must be able to recover prepared transactions.
func startLimits(en *env) *serverLimits { return limitsFor(en, readConfFiles(en, nil)) }

func limitsFor(en *env, conf *confFiles) *serverLimits {
	l := &serverLimits{values: conf.limits()}
	recorded, _ := wal.ReadLimits(en.cfg.DataDir) // Postgres reports a damaged file itself
	standby := exists(filepath.Join(en.cfg.DataDir, "standby.signal"))
	for i, name := range wal.LimitNames {
		if recorded[i] > l.values[i] && (standby || name == "max_prepared_transactions" && mayHavePrepared(en)) {
			l.values[i], l.inherited[i] = recorded[i], true
		}
	}
	return l
}

func mayHavePrepared(en *env) bool {
	files, _ := os.ReadDir(filepath.Join(en.cfg.DataDir, "pg_twophase"))
	ctl, _ := wal.ReadControl(en.cfg.DataDir)
	return len(files) > 0 || ctl.State != wal.ShutDown
}

// args returns the inherited values as arguments of postgres, where they override ALTER SYSTEM and
// leave the user's files alone.
func (l *serverLimits) args() (args []string) {
	for i, name := range wal.LimitNames {
		if l.inherited[i] {
			args = append(args, "-c", fmt.Sprintf("%s=%d", name, l.values[i]))
		}
	}
	return args
}

// restartNeed compares a standby's limits with the primary's, and explains a required restart.
func (l *serverLimits) restartNeed(primary wal.Limits) (need cluster.RestartNeed, why string) {
	for i, name := range wal.LimitNames {
		switch {
		case l.values[i] < primary[i]:
			return cluster.RestartRequired, fmt.Sprintf("WAL replay has stopped until this standby restarts: %s is %d here and %d on the primary", name, l.values[i], primary[i])
		case l.values[i] > primary[i] && l.inherited[i]:
			need = cluster.RestartOptional
		}
	}
	return need, ""
}

// lostAtRestart describes the inherited values that a primary's configuration lacks, or returns "".
func (l *serverLimits) lostAtRestart(configured wal.Limits) string {
	var changes []string
	for i, name := range wal.LimitNames {
		if l.inherited[i] && configured[i] < l.values[i] {
			changes = append(changes, fmt.Sprintf("%s from %d to %d", name, l.values[i], configured[i]))
		}
	}
	if changes == nil {
		return ""
	}
	return "this primary inherited higher limits than it is configured with; its next restart lowers " + strings.Join(changes, ", ") +
		": keep them with `holdfast config set`, or run `holdfast restart`"
}
