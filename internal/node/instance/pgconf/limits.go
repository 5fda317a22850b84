package pgconf

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// defaultLimits returns Postgres's built-in values.
func defaultLimits(major int) wal.Limits {
	if major >= 19 {
		return wal.Limits{100, 8, 10, 0, 128}
	}
	return wal.Limits{100, 8, 10, 0, 64}
}

// Limits are the values of wal.LimitNames that a server runs with.
type Limits struct {
	Values    wal.Limits
	Inherited [len(wal.LimitNames)]bool // set on the command line, above the configured value
}

// Limits returns the configured values of wal.LimitNames.
func (c *Parsed) Limits() (l wal.Limits) {
	for i, name := range wal.LimitNames {
		l[i] = c.Integer(name, defaultLimits(c.major)[i])
	}
	return l
}

// StartLimits returns the limits for the next start. A standby needs at least those in pg_control.
// A primary uses its configuration, except that it must be able to recover prepared transactions.
func StartLimits(en *pgenv.Env) *Limits { return LimitsFor(en, Read(en, nil)) }

// LimitsFor is StartLimits for another configuration.
func LimitsFor(en *pgenv.Env, conf *Parsed) *Limits {
	l := &Limits{Values: conf.Limits()}
	recorded, _ := wal.ReadLimits(en.DataDir) // Postgres reports a damaged file itself
	standby := fileops.Exists(filepath.Join(en.DataDir, "standby.signal"))
	for i, name := range wal.LimitNames {
		if recorded[i] > l.Values[i] && (standby || name == "max_prepared_transactions" && mayHavePrepared(en)) {
			l.Values[i], l.Inherited[i] = recorded[i], true
		}
	}
	return l
}

func mayHavePrepared(en *pgenv.Env) bool {
	files, _ := os.ReadDir(filepath.Join(en.DataDir, "pg_twophase"))
	ctl, _ := wal.ReadControl(en.DataDir)
	return len(files) > 0 || ctl.State != wal.ShutDown
}

// Args returns the inherited values as arguments of postgres, where they override ALTER SYSTEM and
// leave the user's files alone.
func (l *Limits) Args() (args []string) {
	for i, name := range wal.LimitNames {
		if l.Inherited[i] {
			args = append(args, "-c", fmt.Sprintf("%s=%d", name, l.Values[i]))
		}
	}
	return args
}

// RestartNeed compares a standby's limits with the primary's, and explains a required restart.
func (l *Limits) RestartNeed(primary wal.Limits) (need cluster.RestartNeed, why string) {
	for i, name := range wal.LimitNames {
		switch {
		case l.Values[i] < primary[i]:
			return cluster.RestartRequired, fmt.Sprintf("WAL replay has stopped until this standby restarts: %s is %d here and %d on the primary", name, l.Values[i], primary[i])
		case l.Values[i] > primary[i] && l.Inherited[i]:
			need = cluster.RestartOptional
		}
	}
	return need, ""
}

// LostAtRestart describes the inherited values that a primary's configuration lacks, or returns "".
func (l *Limits) LostAtRestart(configured wal.Limits) string {
	var changes []string
	for i, name := range wal.LimitNames {
		if l.Inherited[i] && configured[i] < l.Values[i] {
			changes = append(changes, fmt.Sprintf("%s from %d to %d", name, l.Values[i], configured[i]))
		}
	}
	if changes == nil {
		return ""
	}
	return "this primary inherited higher limits than it is configured with; its next restart lowers " + strings.Join(changes, ", ") +
		": keep them with `holdfast config set`, or run `holdfast restart`"
}
