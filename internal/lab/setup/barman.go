package setup

import (
	"context"
	"errors"
	"path"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/postgres"
)

const barmanPrefix = "/usr/bin/barman-cloud-"

var barmanNeeds = []string{barmanPrefix + "backup", barmanPrefix + "restore", barmanPrefix + "wal-archive", barmanPrefix + "wal-restore"}

type barmanCloud struct{ commandArchiver }

func newBarmanCloud() System {
	t := barmanCloud{newCommandArchiver()}
	return t.system(t, archiveName+"/base")
}

// command calls one of the barman-cloud programs on h. Further operands may be appended.
func (barmanCloud) command(a *archiving, h place.Host, program string, flags ...string) place.Cmd {
	return place.Cmd{
		Path: barmanPrefix + program, Args: append(flags, "--endpoint-url", a.s3.endpoint(), bucketURL, archiveName),
		Env: []string{"AWS_SHARED_CREDENTIALS_FILE=" + s3CredentialsFile(h), "AWS_CA_BUNDLE=" + s3CAFile(h), "AWS_DEFAULT_REGION=" + bucketRegion, noMetadataService},
	}
}

// shellLine does not quote: every word is the lab's own.
func shellLine(c place.Cmd) string {
	return strings.Join(slices.Concat(c.Env, []string{c.Path}, c.Args), " ")
}

func (t barmanCloud) deploy(ctx context.Context, a *archiving) error {
	if err := t.cluster.Deploy(ctx, a.env); err != nil {
		return err
	}
	return t.enable(ctx, a, shellLine(t.command(a, a.Primary(), "wal-archive", "--gzip"))+" %p")
}

func (t barmanCloud) backup(ctx context.Context, a *archiving) error {
	pg := a.Instance()
	cmd := t.command(a, a.Primary(), "backup", "--gzip", "--jobs", "2", "--immediate-checkpoint", "--host", pg.SockDir, "--user", pg.User)
	cmd.Env = append(cmd.Env, pg.ClientEnv()...)
	if _, err := a.Primary().Run(ctx, cmd); err != nil {
		return err
	}
	return untilSlowly(ctx, "the backup's WAL is archived", func() (bool, error) {
		waiting, err := pg.QueryText(ctx, `SELECT count(*)::text FROM pg_ls_archive_statusdir() WHERE name ~ '^[0-9A-F]{24}\.ready$'`)
		return waiting == "0", err
	})
}

func (t barmanCloud) restore(ctx context.Context, a *archiving) error {
	// barman-cloud-backup-list would add its start-up time to the restore.
	ids, err := a.s3.find(ctx, a.backupDir, "-mindepth", "1", "-maxdepth", "1", "-printf", `%f\n`)
	if err != nil {
		return err
	} else if len(ids) == 0 {
		return errors.New("the bucket has no backup")
	}
	h := a.env.Archive.Spare
	cmd := t.command(a, h, "restore")
	cmd.Args = append(cmd.Args, slices.Max(ids), a.spare.DataDir)
	if _, err := h.Run(ctx, cmd); err != nil {
		return err
	}
	_, err = h.Run(ctx, place.Cmd{Path: "chmod", Args: []string{"700", a.spare.DataDir}})
	return errors.Join(err, h.Put(ctx, path.Join(a.spare.DataDir, "recovery.signal"), nil, 0o600),
		a.spare.Configure(ctx, postgres.Settings{"restore_command": shellLine(t.command(a, h, "wal-restore")) + " %f %p"}))
}

func (barmanCloud) versions(ctx context.Context, a *archiving) (map[string]string, error) {
	return toolVersion(ctx, a.Primary(), "barman-cloud", barmanPrefix+"backup", "--version")
}
