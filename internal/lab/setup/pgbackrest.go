package setup

import (
	"context"
	"fmt"
	"path"
	"strings"

	"github.com/holdfast-db/holdfast/internal/lab/place"
)

const pgBackRestProgram = "/usr/bin/pgbackrest"

const pgBackRestConfig = `[global]
repo1-type=s3
repo1-path=/pg
repo1-s3-bucket=` + bucketName + `
repo1-s3-region=` + bucketRegion + `
repo1-s3-uri-style=path
repo1-s3-endpoint=%s
repo1-s3-key=%s
repo1-s3-key-secret=%s
repo1-storage-ca-file=%s
repo1-retention-full=9999
repo1-bundle=y
compress-type=zst
process-max=2
start-fast=y
archive-async=y
log-level-file=off
spool-path=%s

[` + archiveName + `]
pg1-path=%s
pg1-socket-path=%s
pg1-user=%s
`

type pgBackRest struct{ commandArchiver }

func newPgBackRest() System {
	t := pgBackRest{newCommandArchiver()}
	return t.system(t, "backup")
}

func (pgBackRest) configFile(h place.Host) string { return path.Join(h.DataDir(), "pgbackrest.conf") }

func (t pgBackRest) flags(h place.Host) []string {
	return []string{"--config=" + t.configFile(h), "--stanza=" + archiveName}
}

func (t pgBackRest) run(ctx context.Context, h place.Host, args ...string) error {
	_, err := h.Run(ctx, place.Cmd{Path: pgBackRestProgram, Args: append(t.flags(h), args...), Env: t.cluster.Instance().ClientEnv()})
	return err
}

func (t pgBackRest) deploy(ctx context.Context, a *archiving) error {
	if err := t.cluster.Deploy(ctx, a.env); err != nil {
		return err
	}
	for _, h := range a.s3Clients() {
		config := fmt.Appendf(nil, pgBackRestConfig, a.s3.endpoint(), a.s3.accessKey, a.s3.secretKey, s3CAFile(h),
			path.Join(h.DataDir(), "spool"), path.Join(h.DataDir(), "pgdata"), h.RunDir(), a.Instance().User)
		if err := h.Put(ctx, t.configFile(h), config, 0o600); err != nil {
			return err
		}
	}
	if err := t.run(ctx, a.Primary(), "stanza-create"); err != nil {
		return err
	}
	return t.enable(ctx, a, pgBackRestProgram+" "+strings.Join(t.flags(a.Primary()), " ")+" archive-push %p")
}

func (t pgBackRest) backup(ctx context.Context, a *archiving) error {
	return t.run(ctx, a.Primary(), "--type=full", "backup")
}

func (t pgBackRest) restore(ctx context.Context, a *archiving) error {
	if err := t.run(ctx, a.env.Archive.Spare, "restore"); err != nil {
		return err
	}
	return a.spare.Configure(ctx, nil) // drops the source's archiving and synchronous standbys
}

func (pgBackRest) versions(ctx context.Context, a *archiving) (map[string]string, error) {
	return toolVersion(ctx, a.Primary(), "pgbackrest", pgBackRestProgram, "version")
}
