package backup

import (
	"context"
	"errors"
	"path"
	"slices"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg"
	"github.com/holdfast-db/holdfast/internal/lab/setup/s3"
)

const barmanPrefix = "barman-cloud-"

var barmanProgram = setup.Program{Name: barmanPrefix + "backup", Package: "barman-cli-cloud"}

type barmanCloud struct{ commandArchiver }

func newBarmanCloud() setup.System {
	t := barmanCloud{newCommandArchiver()}
	return t.system(t, Name+"/base")
}

// command calls one of the barman-cloud programs on h. Further operands may be appended.
func (barmanCloud) command(a *System, h place.Host, program string, flags ...string) place.Cmd {
	return place.Cmd{
		Path: barmanPrefix + program, Args: append(flags, "--endpoint-url", a.S3.Endpoint(), s3.URL, Name),
		Env: []string{"AWS_SHARED_CREDENTIALS_FILE=" + s3.CredentialsFile(h), "AWS_CA_BUNDLE=" + s3.CAFile(h), "AWS_DEFAULT_REGION=" + s3.Region, s3.NoMetadataService},
	}
}

func (t barmanCloud) Deploy(ctx context.Context, a *System) error {
	if err := t.deploy(ctx, a, barmanProgram); err != nil {
		return err
	}
	return t.enable(ctx, a, shellLine(t.command(a, a.Primary(), "wal-archive", "--gzip"))+" %p")
}

func (t barmanCloud) Backup(ctx context.Context, a *System) error {
	pg := a.Instance()
	cmd := t.command(a, a.Primary(), "backup", "--gzip", "--jobs", "2", "--immediate-checkpoint", "--host", pg.SockDir, "--user", pg.User)
	cmd.Env = append(cmd.Env, pg.ClientEnv()...)
	if _, err := a.Primary().Run(ctx, cmd); err != nil {
		return err
	}
	return setup.UntilSlowly(ctx, "the backup's WAL is archived", func() (bool, error) {
		waiting, err := pg.QueryText(ctx, `SELECT count(*)::text FROM pg_ls_archive_statusdir() WHERE name ~ '^[0-9A-F]{24}\.ready$'`)
		return waiting == "0", err
	})
}

func (t barmanCloud) Restore(ctx context.Context, a *System) error {
	// barman-cloud-backup-list would add its start-up time to the restore.
	ids, err := a.S3.Find(ctx, a.BackupDir, "-mindepth", "1", "-maxdepth", "1", "-printf", `%f\n`)
	if err != nil {
		return err
	} else if len(ids) == 0 {
		return errors.New("the bucket has no backup")
	}
	h := a.Env.Archive.Spare
	cmd := t.command(a, h, "restore")
	cmd.Args = append(cmd.Args, slices.Max(ids), a.Spare.DataDir)
	if _, err := h.Run(ctx, cmd); err != nil {
		return err
	}
	_, err = h.Run(ctx, place.Cmd{Path: "chmod", Args: []string{"700", a.Spare.DataDir}})
	if err != nil {
		return err
	}
	if err := h.Put(ctx, path.Join(a.Spare.DataDir, "recovery.signal"), nil, 0o600); err != nil {
		return err
	}
	return a.Spare.Configure(ctx, pg.Settings{"restore_command": shellLine(t.command(a, h, "wal-restore")) + " %f %p"})
}

func (barmanCloud) Versions(ctx context.Context, a *System) (map[string]string, error) {
	return toolVersion(ctx, a.Primary(), "barman-cloud", barmanPrefix+"backup", "--version")
}
