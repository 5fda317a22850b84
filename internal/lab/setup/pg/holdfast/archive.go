package holdfast

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"path"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg/backup"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg/managed"
	"github.com/holdfast-db/holdfast/internal/lab/setup/s3"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

const (
	// archiveInterval is the default of archive.interval.
	archiveInterval = 250 * time.Millisecond
	holdfastRPOMs   = 300 // the interval and one upload
)

// holdfastArchive is the built-in archive with its default settings.
type holdfastArchive struct {
	product *holdfastCluster
	cluster *managed.Cluster
}

func newHoldfastArchive() setup.System {
	c := newCluster("default")
	return &backup.System{
		Source: c, Tool: holdfastArchive{c.product, c.Cluster},
		RPO: setup.Bound{Lose: result.LoseMillis, Ms: holdfastRPOMs}, BackupDir: backup.Name + "/base",
	}
}

func holdfastS3Flags(prefix string, s *s3.Server, h place.Host) []string {
	return []string{prefix + "endpoint", s.Endpoint(), prefix + "region", s3.Region, prefix + "ca-file", s3.CAFile(h), prefix + "credentials-file", s3.CredentialsFile(h)}
}

func (t holdfastArchive) Deploy(ctx context.Context, a *backup.System) error {
	t.product.initFlags = append(holdfastS3Flags("--archive-", a.S3, a.Env.Hosts[0]), "--archive", s3.URL, "--archive-verify-every", "off")
	if err := t.cluster.Deploy(ctx, a.Env); err != nil {
		return err
	}
	a.Env.Trace("the cluster is running")
	return setup.UntilSlowly(ctx, "the cluster has taken its first backup", func() (bool, error) {
		s, err := t.status(ctx)
		if err == nil && s.Error != "" {
			err = fmt.Errorf("archiving fails: %s", s.Error)
		}
		return s.Backups > 0, err
	})
}

// run runs a command on the primary's host and returns its standard output.
func (t holdfastArchive) run(ctx context.Context, args ...string) ([]byte, error) {
	m := t.cluster.PrimaryMember()
	var out bytes.Buffer
	_, err := m.Host.Run(ctx, place.Cmd{Path: "holdfast", Args: append(args, "--config", t.product.conf(m)), Env: []string{s3.NoMetadataService}, Stdout: &out})
	return out.Bytes(), err
}

type holdfastArchiveStatus struct {
	StoredLSN string `json:"stored_lsn"`
	Backups   int    `json:"backups"`
	Error     string `json:"error"`
}

func (t holdfastArchive) status(ctx context.Context) (holdfastArchiveStatus, error) {
	var s struct {
		Archive holdfastArchiveStatus `json:"archive"`
	}
	out, runErr := t.run(ctx, "status", "--json") // an unhealthy cluster sets the exit code but still has a status
	if err := json.Unmarshal(out, &s); err != nil {
		return s.Archive, fmt.Errorf("holdfast status: %w", cmp.Or(runErr, err))
	}
	return s.Archive, nil
}

func (t holdfastArchive) ArchivedLSN(ctx context.Context, _ *backup.System) (wal.LSN, error) {
	s, err := t.status(ctx)
	if err != nil || s.StoredLSN == "" {
		return 0, err
	}
	return wal.ParseLSN(s.StoredLSN)
}

func (t holdfastArchive) Backup(ctx context.Context, _ *backup.System) error {
	_, err := t.run(ctx, "backup", "create")
	return err
}

func (holdfastArchive) Restore(ctx context.Context, a *backup.System) error {
	h := a.Env.Archive.Spare
	args := []string{"restore", "--from", s3.URL + "/" + backup.Name, "--to", a.Spare.DataDir, "--pg-bin", a.Spare.BinDir, "--jobs", "2"}
	_, err := h.Run(ctx, place.Cmd{Path: "holdfast", Args: append(args, holdfastS3Flags("--", a.S3, h)...), Env: []string{s3.NoMetadataService}, Stdout: a.Spare.Log})
	if err != nil {
		return err
	}
	// A restored directory admits only local clients.
	return h.Put(ctx, path.Join(a.Spare.DataDir, "pg_hba.conf"), []byte("local all all scram-sha-256\nhost all all all scram-sha-256\n"), 0o600)
}

// Versions is empty, because the cluster reports holdfast's.
func (holdfastArchive) Versions(context.Context, *backup.System) (map[string]string, error) {
	return map[string]string{}, nil
}
