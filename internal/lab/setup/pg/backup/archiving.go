// Package backup adds a bucket and a backup tool to a Postgres cluster.
package backup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg"
	"github.com/holdfast-db/holdfast/internal/lab/setup/s3"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// Name is the cluster, stanza or server name in the bucket.
const Name = "lab"

// Tool is what differs between Archiving setups.
type Tool interface {
	// Deploy deploys the cluster with archiving on and a first backup.
	Deploy(ctx context.Context, a *System) error
	ArchivedLSN(ctx context.Context, a *System) (wal.LSN, error)
	Backup(ctx context.Context, a *System) error
	// Restore fills the data directory of a.Spare, ready to be started.
	Restore(ctx context.Context, a *System) error
	Versions(ctx context.Context, a *System) (map[string]string, error)
}

// Source is the cluster that is backed up.
type Source interface {
	setup.System
	setup.Operated
	setup.Ledger
	pg.SQL
	pg.Servers
}

// System adds a bucket, a backup tool and a spare host to a cluster.
type System struct {
	Source
	Tool          Tool
	RPO           setup.Bound
	BackupDir     string // of base backups, below s3.URL
	wholeSegments bool   // WAL is archived only after a segment switch

	Env      setup.Env
	S3       *s3.Server
	Spare    *pg.Instance
	baseline setup.BucketUsage
	restored bool
}

func (a *System) Deploy(ctx context.Context, env setup.Env) (err error) {
	a.Env = env
	bucket, spare := env.Archive.Bucket, env.Archive.Spare
	if a.S3, err = s3.Start(ctx, bucket, env.Log(bucket.Name())); err != nil {
		return fmt.Errorf("start the S3 server: %w", err)
	}
	for _, h := range a.s3Clients() {
		if err := a.S3.Authorize(ctx, h); err != nil {
			return err
		}
	}
	if err := a.Tool.Deploy(ctx, a); err != nil {
		return err
	}
	env.Trace("the first backup is in the bucket")
	login := a.Source.Endpoint().Login
	a.Spare, err = pg.NewInstance(ctx, env, spare, login.Password)
	a.Spare.User = login.User
	return err
}

func (a *System) s3Clients() []place.Host {
	return append([]place.Host{a.Env.Archive.Spare}, a.Env.Hosts...)
}

func (a *System) ArchiveEnv() setup.ArchiveEnv { return a.Env.Archive }

func (a *System) Promise(f setup.Fault) setup.Bound {
	if f == setup.SiteLost {
		return a.RPO
	}
	return a.Source.Promise(f)
}

func (a *System) Versions(ctx context.Context) (map[string]string, error) {
	all, err := a.Source.Versions(ctx)
	if err != nil {
		return nil, err
	}
	tool, err := a.Tool.Versions(ctx, a)
	maps.Copy(all, tool)
	all["versitygw"] = a.S3.Version
	return all, err
}

// Endpoint includes the spare host, so that the load finds a restored server.
func (a *System) Endpoint() setup.Endpoint {
	e := a.Source.Endpoint()
	e.Targets = append(e.Targets, a.Spare.Target())
	return e
}

// Prepare also waits until the archive has the empty ledger.
func (a *System) Prepare(ctx context.Context, table string) (err error) {
	if err := a.Source.Prepare(ctx, table); err != nil {
		return err
	}
	if err := setup.AwaitArchive(ctx, a); err != nil {
		return err
	}
	a.baseline.Requests, err = a.S3.Requests(ctx)
	a.baseline.Since = time.Now()
	return err
}

func (a *System) Survivors(ctx context.Context, table string, sink func(setup.Scan, uint64)) error {
	switch {
	case !a.restored:
		return a.Source.Survivors(ctx, table, sink)
	case !a.Spare.Running():
		return fmt.Errorf("%w: no restored server is running", setup.ErrNoStart)
	}
	return a.Spare.Survivors(ctx, table, sink)
}

// RequestArchive commits a record, because holdfast delays WAL that holds only its own probes.
func (a *System) RequestArchive(ctx context.Context) (setup.Position, error) {
	text, err := a.Instance().QueryText(ctx, "SELECT pg_logical_emit_message(true, 'lab-archive', '')::text")
	if err == nil && a.wholeSegments {
		err = a.Instance().Exec(ctx, "SELECT pg_switch_wal()")
	}
	if err != nil {
		return 0, fmt.Errorf("request WAL archiving: %w", err)
	}
	return position(wal.ParseLSN(text))
}

func (a *System) Written(ctx context.Context) (setup.Position, error) {
	text, err := a.Instance().QueryText(ctx, "SELECT pg_current_wal_flush_lsn()::text")
	if err != nil {
		return 0, err
	}
	return position(wal.ParseLSN(text))
}

func (a *System) Archived(ctx context.Context) (setup.Position, error) {
	return position(a.Tool.ArchivedLSN(ctx, a))
}

func position(lsn wal.LSN, err error) (setup.Position, error) { return setup.Position(lsn), err }

func (a *System) Restored() *pg.Instance { return a.Spare }

func (a *System) Backup(ctx context.Context) error {
	ctx, cancel := a.Env.Within(ctx, setup.ArchiveDeadline)
	defer cancel()
	if err := a.Tool.Backup(ctx, a); err != nil {
		return fmt.Errorf("take a backup: %w", err)
	}
	return nil
}

func (a *System) Restore(ctx context.Context) (time.Duration, error) {
	ctx, cancel := a.Env.Within(ctx, setup.ArchiveDeadline)
	defer cancel()
	if err := a.Spare.Stop(ctx, pg.StopGrace); err != nil {
		return 0, err
	}
	if _, err := a.Env.Archive.Spare.Run(ctx, place.Cmd{Path: "/bin/rm", Args: []string{"-rf", a.Spare.DataDir}}); err != nil {
		return 0, err
	}
	a.restored = true
	began := time.Now()
	if err := a.restoreAndStart(ctx); err != nil {
		return 0, fmt.Errorf("%w: restore: %w", setup.ErrNoStart, err)
	}
	return time.Since(began), nil
}

func (a *System) restoreAndStart(ctx context.Context) error {
	if err := a.Tool.Restore(ctx, a); err != nil {
		return err
	}
	if err := a.Spare.Start(ctx); err != nil {
		return err
	}
	err := setup.UntilSlowly(ctx, "recovery ends", func() (bool, error) {
		recovering, err := a.Spare.InRecovery(ctx)
		return err == nil && !recovering || !a.Spare.Running(), err
	})
	if err == nil && !a.Spare.Running() {
		return fmt.Errorf("postgres exited during recovery: see %s.log", a.Spare.Name)
	}
	return err
}

func (a *System) Usage(ctx context.Context) (setup.BucketUsage, error) {
	requests, logErr := a.S3.Requests(ctx)
	all, allErr := a.S3.Size(ctx, "")
	backups, err := a.S3.Size(ctx, a.BackupDir)
	return setup.BucketUsage{Bytes: all, BackupBytes: backups, Requests: requests - a.baseline.Requests, Since: a.baseline.Since}, errors.Join(logErr, allErr, err)
}
