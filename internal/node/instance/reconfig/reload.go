package reconfig

import (
	"context"
	"errors"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/node/instance/worker"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Renew applies user settings and pg_hba rules that passed CheckHost, without ending sessions.
// It returns the settings that need a restart, if the server accepts connections.
func (sr *Manager) Renew(ctx context.Context, own pgconf.Own) (waiting []string, err error) {
	sr.config.SetUserConfig(own)
	s := sr.postmaster.Current()
	if s == nil {
		return nil, nil // they apply at the next start
	}
	var before time.Time
	seen := func(c *pgx.Conn) error { return c.QueryRow(ctx, "SELECT pg_conf_load_time()").Scan(&before) }
	closed := sr.sessions.WithNew(ctx, seen) != nil
	done := make(chan error, 1)
	sr.work.Add(worker.Task{Files: func(context.Context) error {
		done <- sr.ReloadConfig()
		return nil
	}})
	select {
	case err = <-done:
	case <-sr.Lifetime.Done():
		err = context.Cause(sr.Lifetime)
	case <-ctx.Done():
		err = context.Cause(ctx)
	}
	if err != nil || closed {
		return nil, err
	}
	for at := before; !at.After(before) && err == nil; err = errors.Join(err, context.Cause(ctx)) {
		wait.Sleep(ctx, 20*time.Millisecond)
		err = sr.sessions.WithNew(ctx, func(c *pgx.Conn) error { // a new connection has the postmaster's settings
			return c.QueryRow(ctx, "SELECT pg_conf_load_time()").Scan(&at)
		})
	}
	return sr.report(ctx).PendingRestart, err
}

// ReloadConfig rewrites the configuration and pg_hba.conf and reloads a managed server. The
// access mode does not change.
func (sr *Manager) ReloadConfig() error {
	if err := sr.config.Write(sr.config.DurableSSN()); err != nil {
		return err
	}
	s := sr.postmaster.Current()
	if s == nil || !s.Managed {
		return nil
	}
	err := sr.access.RefreshRules()
	return errors.Join(err, proc.Signal(s.Process, syscall.SIGHUP))
}

// ClusterSettings returns the cluster-wide settings that this node last learned.
func (sr *Manager) ClusterSettings() cluster.Settings {
	s, _ := sr.config.Shared.Get()
	return s
}

// SetClusterSettings makes every later start use s and queues a reload. It does not block.
func (sr *Manager) SetClusterSettings(s cluster.Settings) {
	if sr.config.Shared.Set(s) {
		sr.work.Add(worker.Task{Files: sr.saveClusterSettings})
	}
}

// saveClusterSettings runs on the worker. After a failure WatchSettings queues it again.
func (sr *Manager) saveClusterSettings(context.Context) error {
	s, _ := sr.config.Shared.Get()
	err := sr.config.CacheShared(s)
	if sr.postmaster.Current() != nil {
		err = errors.Join(err, sr.ReloadConfig())
	}
	if err != nil {
		sr.Log.Error("cannot apply cluster-wide settings", "revision", s.Revision, "error", err)
		return nil
	}
	sr.config.Shared.MarkSaved(s)
	sr.Log.Info("applied cluster-wide settings", "revision", s.Revision)
	return nil
}
