package backup

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg/plain"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

const segmentBytes = 16 << 20 // initdb's default

// commandArchiver is pg-any1-tls with an archive_command: what pgBackRest and barman-cloud share.
type commandArchiver struct{ cluster *plain.Cluster }

// newCommandArchiver discards WAL until enable, because a tool's repository may need a running server.
func newCommandArchiver() commandArchiver {
	return commandArchiver{plain.Quorum(pg.Settings{"archive_mode": "on", "archive_command": "true"})}
}

// system promises no RPO, because archive_timeout bounds a segment's age but not its upload.
func (c commandArchiver) system(tool Tool, backupDir string) setup.System {
	return &System{Source: c.cluster, Tool: tool, RPO: setup.Bound{Lose: result.LoseUnbounded}, BackupDir: backupDir, wholeSegments: true}
}

// enable turns archiving on and takes the first backup.
func (c commandArchiver) enable(ctx context.Context, a *System, command string) error {
	timeout := fmt.Sprintf("%.0fs", a.Env.Archive.Timeout.Seconds())
	if err := c.cluster.Set(ctx, pg.Settings{"archive_command": command, "archive_timeout": timeout}); err != nil {
		return err
	}
	return a.Backup(ctx)
}

// ArchivedLSN is the start of the oldest segment that is open or waits for the archiver.
// pg_stat_archiver does not tell, because its last file may be a backup label.
func (commandArchiver) ArchivedLSN(ctx context.Context, a *System) (wal.LSN, error) {
	name, err := a.Instance().QueryText(ctx, `WITH open AS MATERIALIZED (SELECT pg_walfile_name(pg_current_wal_insert_lsn()) AS name)
		SELECT least(open.name, (SELECT min(name) FROM pg_ls_archive_statusdir() WHERE name ~ '^[0-9A-F]{24}\.ready$')) FROM open`)
	if err != nil {
		return 0, err
	}
	var timeline, high, segment uint64
	if _, err := fmt.Sscanf(name, "%8X%8X%8X", &timeline, &high, &segment); err != nil {
		return 0, fmt.Errorf("parse segment name %q: %w", name, err)
	}
	return wal.LSN(high<<32 + segment*segmentBytes), nil
}

// toolVersion runs a program that prints "NAME VERSION".
func toolVersion(ctx context.Context, h place.Host, tool, program, flag string) (map[string]string, error) {
	out, err := h.Run(ctx, place.Cmd{Path: program, Args: []string{flag}})
	_, version, _ := strings.Cut(strings.TrimSpace(string(out)), " ")
	version, _, _ = strings.Cut(version, "\n")
	return map[string]string{tool: version}, err
}

// Kinds returns the backup tools that use archive_command.
func Kinds() []setup.Kind {
	kind := func(name, about string, program setup.Program, system func() setup.System) setup.Kind {
		return setup.Kind{
			Name: name, About: about, Engine: setup.Postgres, Hosts: 3, Standbys: 2, Bucket: true, BackupTool: true,
			Programs: []setup.Program{program}, Faults: []setup.Fault{setup.SiteLost, setup.BucketOutage}, New: system, NewArchiving: system,
		}
	}
	return []setup.Kind{
		kind("pgbackrest", "pg-any1-tls, archived to S3 by pgBackRest (zstd, 2 processes)", pgBackRestProgram, newPgBackRest),
		kind("barman-cloud", "pg-any1-tls, archived to S3 by barman-cloud (gzip, 2 jobs)", barmanProgram, newBarmanCloud),
	}
}

func (c commandArchiver) deploy(ctx context.Context, a *System, program setup.Program) error {
	if err := setup.Require(ctx, a.s3Clients(), program); err != nil {
		return err
	}
	return c.cluster.Deploy(ctx, a.Env)
}

// shellLine quotes a command for archive_command or restore_command.
func shellLine(c place.Cmd) string {
	var line strings.Builder
	line.WriteString("env")
	for _, word := range slices.Concat(c.Env, []string{c.Path}, c.Args) {
		line.WriteString(" '" + strings.NewReplacer("'", `'\''`, "%", "%%").Replace(word) + "'")
	}
	return line.String()
}
