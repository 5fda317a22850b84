package setup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/postgres"
)

// archiveDeadline bounds a backup, a restore and the upload of a WAL backlog.
const archiveDeadline = 30 * time.Minute

// ArchiveEnv is what an Archiving setup needs beyond its own hosts.
type ArchiveEnv struct {
	Bucket  place.Host    // runs the S3 server and never loses power
	Spare   place.Host    // has an empty disk to restore to
	Timeout time.Duration // archive_timeout, for tools that archive whole segments
}

// Archiving is a setup that keeps WAL and backups in a bucket. Deploy leaves a first backup there.
type Archiving interface {
	ArchiveEnv() ArchiveEnv
	// RequestArchive asks for all WAL so far to be archived. It returns the position to wait for.
	RequestArchive(ctx context.Context) (postgres.LSN, error)
	// ArchivedLSN is how far the archive reaches, according to the tool.
	ArchivedLSN(ctx context.Context) (postgres.LSN, error)
	// Backup takes a full backup and returns when it can be restored.
	Backup(ctx context.Context) error
	// Restore recovers the latest state on the spare host, from the bucket alone.
	// Survivors then reads that server. The error wraps ErrNoStart if the tool failed.
	Restore(ctx context.Context) (Restored, error)
	Usage(ctx context.Context) (BucketUsage, error)
}

// Restored is a restored server that accepts writes.
type Restored struct {
	Server *postgres.Instance
	Took   time.Duration
}

// BucketUsage is measured on the S3 server.
type BucketUsage struct {
	Bytes, BackupBytes int64
	Requests           int
	Since              time.Time // the last Prepare; Requests counts from then
}

// AwaitArchive returns when all WAL so far is archived.
func AwaitArchive(ctx context.Context, a Archiving) error {
	ctx, cancel := withArchiveDeadline(ctx)
	defer cancel()
	want, err := a.RequestArchive(ctx)
	if err != nil {
		return err
	}
	return untilSlowly(ctx, "the WAL is archived", func() (bool, error) {
		have, err := a.ArchivedLSN(ctx)
		return err == nil && have >= want, err
	})
}

func withArchiveDeadline(ctx context.Context) (context.Context, context.CancelFunc) {
	return context.WithTimeoutCause(ctx, archiveDeadline, fmt.Errorf("timed out after %s", archiveDeadline))
}

// untilSlowly is until for checks that would take CPU time from the work they wait for.
func untilSlowly(ctx context.Context, what string, ask func() (bool, error)) error {
	return until(ctx, what, func() (bool, error) {
		ok, err := ask()
		if !ok {
			pause(ctx, 100*time.Millisecond)
		}
		return ok, err
	})
}

// backupTool is what differs between Archiving setups.
type backupTool interface {
	// deploy deploys the cluster with archiving on and a first backup.
	deploy(ctx context.Context, a *archiving) error
	archivedLSN(ctx context.Context, a *archiving) (postgres.LSN, error)
	backup(ctx context.Context, a *archiving) error
	// restore fills the data directory of a.spare, ready to be started.
	restore(ctx context.Context, a *archiving) error
	versions(ctx context.Context, a *archiving) (map[string]string, error)
}

// sourceCluster is the cluster that is backed up.
type sourceCluster interface {
	System
	Operated
	Ledger
	SQL
	Servers
}

// archiving adds a bucket, a backup tool and a spare host to a cluster.
type archiving struct {
	sourceCluster
	tool          backupTool
	rpo           Bound
	backupDir     string // of base backups, below bucketURL
	wholeSegments bool   // WAL is archived only after a segment switch

	env      Env
	s3       *s3Server
	spare    *postgres.Instance
	baseline BucketUsage
	restored bool
}

func (a *archiving) Deploy(ctx context.Context, env Env) (err error) {
	a.env = env
	bucket, spare := env.Archive.Bucket, env.Archive.Spare
	if a.s3, err = startS3Server(ctx, bucket, env.Log(bucket.Name())); err != nil {
		return fmt.Errorf("start the S3 server: %w", err)
	}
	for _, h := range a.s3Clients() {
		if err := a.s3.authorize(ctx, h); err != nil {
			return err
		}
	}
	if err := a.tool.deploy(ctx, a); err != nil {
		return err
	}
	env.Trace("the first backup is in the bucket")
	login := a.Login()
	a.spare = &postgres.Instance{
		Runner: onHost{spare}, Name: spare.Name(), BinDir: env.BinDir, DataDir: path.Join(spare.DataDir(), "pgdata"), SockDir: spare.RunDir(),
		Addr: spare.Addr(), Port: port, User: login.User, Password: login.Password, PassFile: path.Join(spare.RunDir(), "pgpass"), Log: env.Log(spare.Name()),
	}
	return nil
}

func (a *archiving) s3Clients() []place.Host {
	return append([]place.Host{a.env.Archive.Spare}, a.env.Hosts...)
}

func (a *archiving) ArchiveEnv() ArchiveEnv { return a.env.Archive }

func (a *archiving) Promise(f Fault) Bound {
	if f == SiteLost {
		return a.rpo
	}
	return a.sourceCluster.Promise(f)
}

func (a *archiving) Versions(ctx context.Context) (map[string]string, error) {
	all, err := a.sourceCluster.Versions(ctx)
	if err != nil {
		return nil, err
	}
	tool, err := a.tool.versions(ctx, a)
	maps.Copy(all, tool)
	all["versitygw"] = a.s3.version
	return all, err
}

// Targets includes the spare host, so that the load finds a restored server.
func (a *archiving) Targets() []Target {
	return append(a.sourceCluster.Targets(), Target{Host: a.spare.Addr, Port: a.spare.Port})
}

// Prepare also waits until the archive has the empty ledger.
func (a *archiving) Prepare(ctx context.Context, table string) (err error) {
	if err := a.sourceCluster.Prepare(ctx, table); err != nil {
		return err
	}
	if err := AwaitArchive(ctx, a); err != nil {
		return err
	}
	a.baseline.Requests, err = a.s3.requests(ctx)
	a.baseline.Since = time.Now()
	return err
}

func (a *archiving) Survivors(ctx context.Context, table string, sink func(Scan, uint64)) error {
	switch {
	case !a.restored:
		return a.sourceCluster.Survivors(ctx, table, sink)
	case !a.spare.Running():
		return fmt.Errorf("%w: no restored server is running", ErrNoStart)
	}
	return survivors(ctx, a.spare, table, sink)
}

// RequestArchive commits a record, because holdfast delays WAL that holds only its own probes.
func (a *archiving) RequestArchive(ctx context.Context) (postgres.LSN, error) {
	text, err := a.Instance().QueryText(ctx, "SELECT pg_logical_emit_message(true, 'lab-archive', '')::text")
	if err == nil && a.wholeSegments {
		err = a.Instance().Exec(ctx, "SELECT pg_switch_wal()")
	}
	if err != nil {
		return 0, fmt.Errorf("request WAL archiving: %w", err)
	}
	return postgres.ParseLSN(text)
}

func (a *archiving) ArchivedLSN(ctx context.Context) (postgres.LSN, error) {
	return a.tool.archivedLSN(ctx, a)
}

func (a *archiving) Backup(ctx context.Context) error {
	ctx, cancel := withArchiveDeadline(ctx)
	defer cancel()
	if err := a.tool.backup(ctx, a); err != nil {
		return fmt.Errorf("take a backup: %w", err)
	}
	return nil
}

func (a *archiving) Restore(ctx context.Context) (Restored, error) {
	ctx, cancel := withArchiveDeadline(ctx)
	defer cancel()
	if err := a.spare.Stop(ctx, stopGrace); err != nil {
		return Restored{}, err
	}
	if _, err := a.env.Archive.Spare.Run(ctx, place.Cmd{Path: "/bin/rm", Args: []string{"-rf", a.spare.DataDir}}); err != nil {
		return Restored{}, err
	}
	a.restored = true
	began := time.Now()
	if err := a.restoreAndStart(ctx); err != nil {
		return Restored{}, fmt.Errorf("%w: restore: %w", ErrNoStart, err)
	}
	return Restored{Server: a.spare, Took: time.Since(began)}, nil
}

func (a *archiving) restoreAndStart(ctx context.Context) error {
	if err := a.tool.restore(ctx, a); err != nil {
		return err
	}
	if err := a.spare.Start(ctx); err != nil {
		return err
	}
	err := untilSlowly(ctx, "recovery ends", func() (bool, error) {
		recovering, err := a.spare.InRecovery(ctx)
		return err == nil && !recovering || !a.spare.Running(), err
	})
	if err == nil && !a.spare.Running() {
		return fmt.Errorf("postgres exited during recovery: see %s.log", a.spare.Name)
	}
	return err
}

func (a *archiving) Usage(ctx context.Context) (BucketUsage, error) {
	requests, logErr := a.s3.requests(ctx)
	all, allErr := a.s3.size(ctx, "")
	backups, err := a.s3.size(ctx, a.backupDir)
	return BucketUsage{Bytes: all, BackupBytes: backups, Requests: requests - a.baseline.Requests, Since: a.baseline.Since}, errors.Join(logErr, allErr, err)
}
