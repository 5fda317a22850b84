package instance

import (
	"context"

	"github.com/holdfast-db/holdfast/internal/node/instance/dircheck"
)

// CheckRestart says why Postgres should not be restarted, or returns nil.
func (ck *checker) CheckRestart(ctx context.Context) error {
	next := newStartProbe(ck.env, nextStart(ck.env, ck.config.userConfig()), ck.postmaster.runningPID())
	if err := next.checkFiles(ctx, ck.data, dircheck.BreaksServer); err != nil {
		return err
	}
	return ck.rejectedRule(ctx)
}

func (ck *checker) noteConf(c *confFiles, valid bool) {
	ck.mu.Lock()
	defer ck.mu.Unlock()
	if ck.invalidConf = !valid; valid {
		ck.validConf = c.texts
	}
}

// ConfigFiles returns the configuration files in the data directory, by their paths in it. While
// Postgres could not start with them, it returns the last ones with which it could, or none.
func (ck *checker) ConfigFiles() map[string][]byte {
	files, texts := map[string][]byte{}, ck.storedConf.read(ck.env, nil).texts
	ck.mu.Lock()
	if ck.invalidConf {
		texts = ck.validConf
	}
	ck.mu.Unlock()
	for path, text := range texts {
		if name, inside := inDataDir(ck.env, path); inside && text != nil {
			files[name] = text
		}
	}
	return files
}
