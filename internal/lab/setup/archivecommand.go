package setup

import (
	"context"
	"fmt"
	"strings"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/postgres"
)

const segmentBytes = 16 << 20 // initdb's default

// commandArchiver is pg-any1-tls with an archive_command: what pgBackRest and barman-cloud share.
type commandArchiver struct{ cluster *plain }

// newCommandArchiver discards WAL until enable, because a tool's repository may need a running server.
func newCommandArchiver() commandArchiver {
	return commandArchiver{&plain{commit: "on", sync: "ANY 1", tls: true, former: -1, extra: postgres.Settings{"archive_mode": "on", "archive_command": "true"}}}
}

// system promises no RPO, because archive_timeout bounds a segment's age but not its upload.
func (c commandArchiver) system(tool backupTool, backupDir string) System {
	return &archiving{sourceCluster: c.cluster, tool: tool, rpo: Bound{Lose: loseUnbounded}, backupDir: backupDir, wholeSegments: true}
}

// enable turns archiving on and takes the first backup.
func (c commandArchiver) enable(ctx context.Context, a *archiving, command string) error {
	c.cluster.extra["archive_command"] = command
	c.cluster.extra["archive_timeout"] = fmt.Sprintf("%.0fs", a.env.Archive.Timeout.Seconds())
	if err := c.cluster.settle(ctx); err != nil {
		return err
	}
	return a.Backup(ctx)
}

// archivedLSN is the start of the oldest segment that is open or waits for the archiver.
// pg_stat_archiver does not tell, because its last file may be a backup label.
func (commandArchiver) archivedLSN(ctx context.Context, a *archiving) (postgres.LSN, error) {
	name, err := a.Instance().QueryText(ctx, `WITH open AS MATERIALIZED (SELECT pg_walfile_name(pg_current_wal_insert_lsn()) AS name)
		SELECT least(open.name, (SELECT min(name) FROM pg_ls_archive_statusdir() WHERE name ~ '^[0-9A-F]{24}\.ready$')) FROM open`)
	if err != nil {
		return 0, err
	}
	var timeline, high, segment uint64
	if _, err := fmt.Sscanf(name, "%8X%8X%8X", &timeline, &high, &segment); err != nil {
		return 0, fmt.Errorf("parse segment name %q: %w", name, err)
	}
	return postgres.LSN(high<<32 + segment*segmentBytes), nil
}

// toolVersion runs a program that prints "NAME VERSION".
func toolVersion(ctx context.Context, h place.Host, tool, program, flag string) (map[string]string, error) {
	out, err := h.Run(ctx, place.Cmd{Path: program, Args: []string{flag}})
	_, version, _ := strings.Cut(strings.TrimSpace(string(out)), " ")
	version, _, _ = strings.Cut(version, "\n")
	return map[string]string{tool: version}, err
}
