package basebackup

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/archive/datafiles"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Server is a running PostgreSQL on this host.
type Server struct {
	Login *pgx.ConnConfig          // to any database, as a superuser
	As    func(func() error) error // see datafiles.Dir
}

// session is the connection that holds a backup open. The server ends the backup when it closes.
type session struct {
	conn *pgx.Conn
	dir  datafiles.Dir

	version     int
	systemID    uint64
	segmentSize uint64
	standby     bool
	checksums   string // the setting data_checksums, or unusualLayout

	expected  map[xlog.Relation]catalogEntry // at the start
	remaining map[xlog.Relation]catalogEntry // at the end
	begin     position
	end       position
	label     string // the file backup_label
}

type position struct {
	LSN      xlog.LSN
	Timeline xlog.Timeline
}

// unusualLayout is for a server that was compiled with other sizes of pages or files.
const unusualLayout = "unknown"

const describeSQL = `SELECT current_setting('server_version_num')::int, system_identifier, catalog_version_no,
	pg_size_bytes(current_setting('wal_segment_size')), current_setting('data_directory'),
	CASE WHEN current_setting('block_size') = '8192' AND current_setting('segment_size') = '1GB' THEN current_setting('data_checksums') ELSE '` + unusualLayout + `' END
FROM pg_control_system()`

func connect(ctx context.Context, server Server) (*session, error) {
	conn, err := pgsession.Open(ctx, server.Login, "application_name", "holdfast.backup")
	if err != nil {
		return nil, fmt.Errorf("connect for a base backup: %w", err)
	}
	s := &session{conn: conn, dir: datafiles.Dir{As: server.As}}
	if err := s.describe(ctx); err != nil {
		s.close()
		return nil, fmt.Errorf("prepare a base backup: %w", err)
	}
	return s, nil
}

func (s *session) describe(ctx context.Context) error {
	var signedID int64
	var catalogVersion int
	if err := s.conn.QueryRow(ctx, describeSQL).Scan(&s.version, &signedID, &catalogVersion, &s.segmentSize, &s.dir.Path, &s.checksums); err != nil {
		return err
	}
	s.systemID, s.dir.Version = uint64(signedID), fmt.Sprintf("PG_%d_%d", s.version/10000, catalogVersion)
	_, contents, err := s.dir.ReadControl()
	if err != nil {
		return err
	}
	control, err := wal.ParseControl(contents)
	if err == nil && control.System != s.systemID {
		return fmt.Errorf("%s belongs to another server: take the backup on the server's own host", s.dir.Path)
	}
	return err
}

func (s *session) close() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = s.conn.Close(ctx)
}

// newFunctionNames is the version that renamed the functions, and removed exclusive backups.
const newFunctionNames = 150000

// start begins a backup after a checkpoint, or on a standby after a restartpoint.
func (s *session) start(ctx context.Context, label string, fast bool) (err error) {
	if s.expected, err = s.catalog(ctx); err != nil {
		return err
	}
	call := "pg_backup_start($1, $2)"
	if s.version < newFunctionNames {
		call = "pg_start_backup($1, $2, false)"
	}
	if err := s.conn.QueryRow(ctx, "SELECT pg_is_in_recovery(), ("+call+" - '0/0')::int8", label, fast).Scan(&s.standby, &s.begin.LSN); err != nil {
		return fmt.Errorf("start the backup: %w", err)
	}
	var checkpoint xlog.Timeline
	if err := s.conn.QueryRow(ctx, "SELECT timeline_id FROM pg_control_checkpoint()").Scan(&checkpoint); err != nil {
		return fmt.Errorf("find the backup's timeline: %w", err)
	}
	s.begin.Timeline = s.timelineAt(s.begin.LSN+1, checkpoint)
	return nil
}

// timelineAt returns the timeline of the WAL that ends at end. The server may have followed a failover
// to timeline now since.
func (s *session) timelineAt(end xlog.LSN, now xlog.Timeline) xlog.Timeline {
	h, err := s.history(now)
	if err != nil { // a standby that has followed a failover has the file
		return now
	}
	return h.Before(end).Timeline()
}

var errPromoted = errors.New("the standby was promoted during the backup: take another")

// whileHeld runs read, and cancels it if the server stops or is promoted.
func (s *session) whileHeld(ctx context.Context, read func(context.Context) error) error {
	reading, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	watched := make(chan struct{})
	go func() {
		defer close(watched)
		for wait.Sleep(reading, time.Second) {
			var standby bool
			if err := s.conn.QueryRow(ctx, "SELECT pg_is_in_recovery()").Scan(&standby); err != nil {
				cancel(fmt.Errorf("the backup lost its connection to the server: %w", err))
			} else if standby != s.standby {
				cancel(errPromoted)
			}
		}
	}()
	err := read(reading)
	if err != nil && reading.Err() != nil {
		err = context.Cause(reading)
	}
	cancel(nil)
	<-watched
	return err
}

// stop ends the backup. The server refuses if it has been promoted.
func (s *session) stop(ctx context.Context) error {
	call := "pg_backup_stop(false)"
	if s.version < newFunctionNames {
		call = "pg_stop_backup(false, false)"
	}
	if err := s.conn.QueryRow(ctx, "SELECT (lsn - '0/0')::int8, labelfile FROM "+call).Scan(&s.end.LSN, &s.label); err != nil {
		return fmt.Errorf("end the backup: %w", err)
	}
	if lsn, timeline, _ := wal.ParseLabel(s.label); (position{xlog.LSN(lsn), timeline}) != s.begin {
		return fmt.Errorf("the backup did not begin at %s on timeline %d: take another", s.begin.LSN, s.begin.Timeline)
	}
	var replayed xlog.LSN
	var recovered xlog.Timeline // 0 on a primary
	var inRecovery bool
	if err := s.conn.QueryRow(ctx, recoverySQL).Scan(&replayed, &recovered, &inRecovery); err != nil {
		return fmt.Errorf("find the backup's end: %w", err)
	}
	if inRecovery != s.standby {
		return errPromoted
	}
	s.end.Timeline = s.begin.Timeline
	if !s.standby {
		return nil
	}
	// The server has returned its minRecoveryPoint, which a crashed primary that restarts as a standby
	// may fail to advance. No page is newer than the replay position.
	s.end.LSN = max(s.end.LSN, replayed)
	newest, err := s.newestTimelineWith(s.end.LSN - 1)
	if err != nil {
		return fmt.Errorf("find the backup's last timeline: %w", err)
	}
	if last := max(recovered, newest); last > s.begin.Timeline {
		s.end.Timeline = s.timelineAt(s.end.LSN, last)
	}
	return nil
}

const recoverySQL = `SELECT coalesce(pg_last_wal_replay_lsn() - '0/0', 0)::int8, min_recovery_end_timeline, pg_is_in_recovery() FROM pg_control_recovery()`

// newestTimelineWith returns the highest timeline that has a segment for lsn in pg_wal, or 0.
// No SQL function shows the timeline that a standby replays.
func (s *session) newestTimelineWith(lsn xlog.LSN) (newest xlog.Timeline, err error) {
	files, err := os.ReadDir(s.walFile(""))
	for _, f := range files {
		if segment, ok := wal.ParseSegment(f.Name(), s.segmentSize); ok && segment.Start <= lsn && lsn < segment.End {
			newest = max(newest, segment.Timeline)
		}
	}
	return newest, err
}
