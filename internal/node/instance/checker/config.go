package checker

import (
	"bytes"
	"context"
	"maps"

	"github.com/holdfast-db/holdfast/internal/node/instance/dircheck"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/startcheck"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// CheckRestart says why Postgres should not be restarted, or returns nil.
func (ck *Checker) CheckRestart(ctx context.Context) error {
	next := startcheck.NewProbe(ck.Env, pgconf.NextStart(ck.Env, ck.config.UserConfig()), ck.postmaster.RunningPID())
	if err := next.CheckFiles(ctx, ck.data, dircheck.BreaksServer); err != nil {
		return err
	}
	return ck.rejectedRule(ctx)
}

func (ck *Checker) readNextConf() *pgconf.Parsed {
	return ck.nextConf.Read(ck.Env, pgconf.New(ck.Env, ck.config.UserConfig()))
}

func (ck *Checker) noteConf(c *pgconf.Parsed, valid bool) {
	ck.mu.Lock()
	defer ck.mu.Unlock()
	ck.checkedConf = c.Texts
	if valid {
		ck.validConf = c.Texts
	}
}

// ConfigFiles returns the last configuration files with which Postgres could start, by their paths in
// the data directory, or none. After an edit, it waits a few seconds for their check.
func (ck *Checker) ConfigFiles(ctx context.Context) map[string][]byte {
	ctx, cancel := context.WithTimeout(ctx, 3*checkInterval)
	defer cancel()
	var valid map[string][]byte
	_ = wait.Until(ctx, checkInterval/20, func() bool {
		onDisk := ck.readNextConf().Texts
		ck.mu.Lock()
		defer ck.mu.Unlock()
		valid = ck.validConf
		return maps.EqualFunc(onDisk, ck.checkedConf, bytes.Equal)
	})
	files := map[string][]byte{}
	for path, text := range valid {
		if name, inside := pgconf.InDataDir(ck.Env, path); inside && text != nil {
			files[name] = text
		}
	}
	return files
}
