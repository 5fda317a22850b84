package instance

import (
	"context"
	"errors"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Renew applies user settings and pg_hba rules that passed CheckHost, without ending sessions.
// It returns the settings that need a restart, if the server accepts connections.
func (sr *settingsReporter) Renew(ctx context.Context, own Own) (waiting []string, err error) {
	sr.config.setUserConfig(own)
	s := sr.postmaster.current()
	if s == nil {
		return nil, nil // they apply at the next start
	}
	var before time.Time
	seen := func(c *pgx.Conn) error { return c.QueryRow(ctx, "SELECT pg_conf_load_time()").Scan(&before) }
	closed := sr.sessions.withNew(ctx, seen) != nil
	done := make(chan error, 1)
	sr.work.add(task{files: func(context.Context) error {
		done <- sr.reloadConfig()
		return nil
	}})
	select {
	case err = <-done:
	case <-sr.ctx.Done():
		err = context.Cause(sr.ctx)
	case <-ctx.Done():
		err = context.Cause(ctx)
	}
	if err != nil || closed {
		return nil, err
	}
	for at := before; !at.After(before) && err == nil; err = errors.Join(err, context.Cause(ctx)) {
		wait.Sleep(ctx, 20*time.Millisecond)
		err = sr.sessions.withNew(ctx, func(c *pgx.Conn) error { // a new connection has the postmaster's settings
			return c.QueryRow(ctx, "SELECT pg_conf_load_time()").Scan(&at)
		})
	}
	return sr.report(ctx).PendingRestart, err
}

// reloadConfig rewrites the configuration and pg_hba.conf and reloads a managed server. The
// access mode does not change.
func (sr *settingsReporter) reloadConfig() error {
	if err := sr.config.write(sr.config.durableSSN()); err != nil {
		return err
	}
	s := sr.postmaster.current()
	if s == nil || !s.managed {
		return nil
	}
	err := sr.access.refreshRules()
	return errors.Join(err, proc.Signal(s.Process, syscall.SIGHUP))
}

// ClusterSettings returns the cluster-wide settings that this node last learned.
func (sr *settingsReporter) ClusterSettings() cluster.Settings {
	s, _ := sr.config.shared.get()
	return s
}

// SetClusterSettings makes every later start use s and queues a reload. It does not block.
func (sr *settingsReporter) SetClusterSettings(s cluster.Settings) {
	if sr.config.shared.set(s) {
		sr.work.add(task{files: sr.saveClusterSettings})
	}
}

// saveClusterSettings runs on the worker. After a failure watchSettings queues it again.
func (sr *settingsReporter) saveClusterSettings(context.Context) error {
	s, _ := sr.config.shared.get()
	err := sr.config.cacheShared(s)
	if sr.postmaster.current() != nil {
		err = errors.Join(err, sr.reloadConfig())
	}
	if err != nil {
		sr.log.Error("cannot apply cluster-wide settings", "revision", s.Revision, "error", err)
		return nil
	}
	sr.config.shared.markSaved(s)
	sr.log.Info("applied cluster-wide settings", "revision", s.Revision)
	return nil
}
