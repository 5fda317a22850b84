package rqlite

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net/url"
	"os"
	"time"

	_ "modernc.org/sqlite" // reads backups

	api "github.com/holdfast-db/holdfast/internal/lab/driver/rqlite"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
	"github.com/holdfast-db/holdfast/internal/lab/setup/s3"
)

const (
	backupInterval = time.Minute
	backupName     = "rqlite.sqlite3.gz"
)

// storageConfig is the file for -auto-backup or -auto-restore, which differ in one duration.
func storageConfig(s *s3.Server, key string, value time.Duration) []byte {
	return fmt.Appendf(nil, `{"version": 1, "type": "s3", %q: %q, "sub": {"access_key_id": %q, "secret_access_key": %q,
"endpoint": %q, "region": %q, "bucket": %q, "path": %q, "force_path_style": true}}`,
		key, value, s.AccessKey, s.SecretKey, s.Endpoint(), s3.Region, s3.Bucket, s3.Prefix+"/"+backupName)
}

// archiving is a cluster that uploads a whole copy at each interval. Its positions are values of the marker.
type archiving struct {
	cluster
	prepared       time.Time
	requestsBefore int
}

var _ setup.Archiving = (*archiving)(nil)

func (a *archiving) Deploy(ctx context.Context, env setup.Env) (err error) {
	if a.bucket, err = s3.Start(ctx, env.Archive.Bucket, env.Log(env.Archive.Bucket.Name())); err != nil {
		return err
	}
	return a.cluster.Deploy(ctx, env)
}

func (a *archiving) Prepare(ctx context.Context, table string) (err error) {
	if err := a.cluster.Prepare(ctx, table); err != nil {
		return err
	}
	ctx, cancel := a.env.Within(ctx, backupInterval+deadline)
	defer cancel()
	if err := setup.AwaitArchive(ctx, a); err != nil {
		return err
	}
	a.prepared = time.Now()
	a.requestsBefore, err = a.bucket.Requests(ctx)
	return err
}

func (a *archiving) ArchiveEnv() setup.ArchiveEnv { return a.env.Archive }

// RequestArchive cannot trigger a backup; the next periodic one has the position.
func (a *archiving) RequestArchive(ctx context.Context) (setup.Position, error) {
	return a.Written(ctx)
}

func (a *archiving) Written(ctx context.Context) (setup.Position, error) {
	marker, err := a.mark(ctx)
	return setup.Position(marker), err
}

// Archived reads the marker from the backup itself.
func (a *archiving) Archived(ctx context.Context) (p setup.Position, err error) {
	found, err := a.bucket.Find(ctx, "", "-type", "f", "-name", backupName)
	if err != nil || len(found) == 0 {
		return 0, err
	}
	file, err := os.CreateTemp("", "holdfast-rqlite-")
	if err != nil {
		return 0, err
	}
	defer func() { _ = os.Remove(file.Name()) }()
	unzip := setup.ShellCmd(`gzip -dc "$1"`, found[0])
	unzip.Stdout = file
	_, err = a.env.Archive.Bucket.Run(ctx, unzip)
	if err := errors.Join(err, file.Close()); err != nil {
		return 0, err
	}
	db, err := sql.Open("sqlite", (&url.URL{Scheme: "file", Path: file.Name(), RawQuery: "immutable=1"}).String())
	if err != nil {
		return 0, err
	}
	defer func() { _ = db.Close() }()
	err = db.QueryRowContext(ctx, readMarker).Scan(&p)
	return p, err
}

// Restore starts a single node with -auto-restore, which replaces the cluster.
func (a *archiving) Restore(ctx context.Context) (time.Duration, error) {
	n := a.newNode(a.env.Archive.Spare)
	if err := a.Stop(ctx); err != nil {
		return 0, err
	}
	if err := a.install(ctx, n); err != nil {
		return 0, err
	}
	began := time.Now()
	if err := a.launch(ctx, n, "-auto-restore", n.file("restore.json")); err != nil {
		return 0, err
	}
	a.nodes, a.leader = []*node{n}, n
	ctx, cancel := a.env.Within(ctx, 2*deadline)
	defer cancel()
	err := setup.UntilSlowly(ctx, "rqlite has loaded its backup", func() (bool, error) {
		_, err := n.Query(ctx, api.Strong, readMarker)
		return err == nil, err
	})
	if err != nil {
		return 0, fmt.Errorf("%w: %w", setup.ErrNoStart, err)
	}
	return time.Since(began), nil
}

func (a *archiving) Usage(ctx context.Context) (setup.BucketUsage, error) {
	size, sizeErr := a.bucket.Size(ctx, "")
	requests, err := a.bucket.Requests(ctx)
	return setup.BucketUsage{Bytes: size, BackupBytes: size, Requests: requests - a.requestsBefore, Since: a.prepared}, errors.Join(sizeErr, err)
}
