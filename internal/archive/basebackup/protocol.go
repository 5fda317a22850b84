package basebackup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// session speaks the BASE_BACKUP protocol. The server sends the start position,
// the tablespaces, a tar for each, the manifest, and the end position. Before
// version 15 each file is a COPY of its own; since then one COPY carries tagged
// messages.
type session struct {
	ctx  context.Context
	conn *pgconn.PgConn

	version     int
	systemID    uint64
	segmentSize uint64
	standby     bool
	names       map[string]string // of tablespaces, by OID
	expected    map[string]string // see contents
	skipped     []string          // paths in the data directory that the server left out

	unread    []byte
	inFile    bool
	announced bool // the next file has begun
	warning   string
}

const taggedProtocol = 150000

const describeSQL = `SELECT concat_ws(' ', current_setting('server_version_num'), system_identifier,
	pg_size_bytes(current_setting('wal_segment_size')), pg_is_in_recovery()::text) FROM pg_control_system();
SELECT oid, spcname FROM pg_tablespace`

func connect(ctx context.Context, cfg *pgx.ConnConfig) (*session, error) {
	s := &session{ctx: ctx, names: map[string]string{}}
	cfg = cfg.Copy()
	cfg.OnNotice = func(_ *pgconn.PgConn, n *pgconn.Notice) {
		if n.SeverityUnlocalized == "WARNING" && n.Routine == "sendDir" {
			s.skipped = append(s.skipped, quotedPath(n.Message))
		} else if n.SeverityUnlocalized == "WARNING" {
			s.warning = cmp.Or(s.warning, n.Message)
		}
	}
	// No synchronous standby has this name. The mode allows both SQL and BASE_BACKUP.
	conn, err := pgsession.Open(ctx, cfg, "replication", "database", "application_name", "holdfast.backup", "wal_sender_timeout", "0")
	if err != nil {
		return nil, err
	}
	s.conn = conn.PgConn()
	var signedID int64
	results, err := s.conn.Exec(ctx, describeSQL).ReadAll()
	if err == nil {
		_, err = fmt.Sscan(string(results[0].Rows[0][0]), &s.version, &signedID, &s.segmentSize, &s.standby)
	}
	if err == nil {
		s.expected, err = s.contents()
	}
	if err != nil {
		s.close()
		return nil, err
	}
	s.systemID = uint64(signedID)
	for _, row := range results[1].Rows {
		s.names[string(row[0])] = string(row[1])
	}
	return s, nil
}

func (s *session) close() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	_ = s.conn.Close(ctx)
}

func (s *session) receive() (pgproto3.BackendMessage, error) {
	message, err := s.conn.ReceiveMessage(s.ctx)
	if e, ok := message.(*pgproto3.ErrorResponse); ok {
		err = pgconn.ErrorResponseToPgError(e)
		if s.warning != "" { // it names the block of a checksum failure
			err = fmt.Errorf("%w (first warning: %s)", err, s.warning)
		}
	}
	return message, err
}

// rows reads the next result set, which has at least the given columns.
func (s *session) rows(columns int) (rows [][]string, err error) {
	for {
		message, err := s.receive()
		if err != nil {
			return nil, err
		}
		switch m := message.(type) {
		case *pgproto3.DataRow:
			row := make([]string, max(columns, len(m.Values)))
			for i, value := range m.Values {
				row[i] = string(value)
			}
			rows = append(rows, row)
		case *pgproto3.CommandComplete:
			if len(rows) > 0 {
				return rows, nil
			}
		case *pgproto3.ReadyForQuery:
			return nil, errEndedEarly
		}
	}
}

var errEndedEarly = errors.New("the server ended the base backup early")

func (s *session) position() (xlog.LSN, xlog.Timeline, error) {
	rows, err := s.rows(2)
	if err != nil {
		return 0, 0, err
	}
	lsn, lsnErr := wal.ParseLSN(rows[0][0])
	timeline, err := strconv.ParseUint(rows[0][1], 10, 32)
	return lsn, xlog.Timeline(timeline), cmp.Or(lsnErr, err)
}

func (s *session) start(label string, fast bool) (xlog.LSN, xlog.Timeline, error) {
	command, option := "BASE_BACKUP (LABEL '%s', PROGRESS, WAIT false, MANIFEST 'yes'%s)", ", CHECKPOINT 'fast'"
	if s.version < taggedProtocol {
		command, option = "BASE_BACKUP LABEL '%s' PROGRESS NOWAIT MANIFEST 'yes'%s", " FAST"
	}
	if !fast {
		option = ""
	}
	s.conn.Frontend().Send(&pgproto3.Query{String: fmt.Sprintf(command, label, option)})
	if err := s.conn.Frontend().Flush(); err != nil {
		return 0, 0, err
	}
	return s.position()
}

// tablespaces returns them in the order of their tars, and their size in bytes.
// The data directory has OID 0.
func (s *session) tablespaces() (spaces []archive.Tablespace, size int64, err error) {
	rows, err := s.rows(3)
	for _, row := range rows {
		oid, _ := strconv.ParseUint(row[0], 10, 32) // NULL for the data directory
		kilobytes, _ := strconv.ParseInt(row[2], 10, 64)
		spaces = append(spaces, archive.Tablespace{OID: uint32(oid), Name: cmp.Or(s.names[row[0]], row[0]), Location: row[1]})
		size += kilobytes << 10
	}
	return spaces, size, err
}

// nextFile makes Read return the next tar or the manifest.
func (s *session) nextFile() error {
	for !s.announced {
		if err := s.step(); err != nil {
			return err
		}
	}
	s.announced, s.inFile = false, true
	return nil
}

func (s *session) Read(p []byte) (int, error) {
	for len(s.unread) == 0 {
		if !s.inFile {
			return 0, io.EOF
		}
		if err := s.step(); err != nil {
			return 0, err
		}
	}
	n := copy(p, s.unread)
	s.unread = s.unread[n:]
	return n, nil
}

func (s *session) step() error {
	message, err := s.receive()
	switch m := message.(type) {
	case *pgproto3.CopyOutResponse:
		s.announced = s.version < taggedProtocol
	case *pgproto3.CopyDone:
		s.inFile = false
	case *pgproto3.ReadyForQuery:
		return errEndedEarly
	case *pgproto3.CopyData:
		switch {
		case s.version < taggedProtocol || len(m.Data) == 0:
			s.unread = m.Data
		case m.Data[0] == 'd':
			s.unread = m.Data[1:]
		case m.Data[0] == 'n' || m.Data[0] == 'm':
			s.inFile, s.announced = false, true
		}
	}
	return err
}

// finish returns the end position. The server reports page checksum failures
// only after it.
func (s *session) finish() (xlog.LSN, xlog.Timeline, error) {
	lsn, timeline, err := s.position()
	for ready := false; err == nil && !ready; {
		var message pgproto3.BackendMessage
		message, err = s.receive()
		_, ready = message.(*pgproto3.ReadyForQuery)
	}
	return lsn, timeline, err
}
