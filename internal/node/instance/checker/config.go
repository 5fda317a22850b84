package checker

import (
	"context"

	"github.com/holdfast-db/holdfast/internal/node/instance/dircheck"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/startcheck"
)

// CheckRestart says why Postgres should not be restarted, or returns nil.
func (ck *Checker) CheckRestart(ctx context.Context) error {
	next := startcheck.NewProbe(ck.Env, pgconf.NextStart(ck.Env, ck.config.UserConfig()), ck.postmaster.RunningPID())
	if err := next.CheckFiles(ctx, ck.data, dircheck.BreaksServer); err != nil {
		return err
	}
	return ck.rejectedRule(ctx)
}

func (ck *Checker) noteConf(c *pgconf.Parsed, valid bool) {
	ck.mu.Lock()
	defer ck.mu.Unlock()
	if ck.invalidConf = !valid; valid {
		ck.validConf = c.Texts
	}
}

// ConfigFiles returns the configuration files in the data directory, by their paths in it. While
// Postgres could not start with them, it returns the last ones with which it could, or none.
func (ck *Checker) ConfigFiles() map[string][]byte {
	files, texts := map[string][]byte{}, ck.storedConf.Read(ck.Env, nil).Texts
	ck.mu.Lock()
	if ck.invalidConf {
		texts = ck.validConf
	}
	ck.mu.Unlock()
	for path, text := range texts {
		if name, inside := pgconf.InDataDir(ck.Env, path); inside && text != nil {
			files[name] = text
		}
	}
	return files
}
