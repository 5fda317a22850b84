package pg

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const password = "a secret of the test"

// server is a Postgres of the test's own, on loopback and with SCRAM authentication.
type server struct {
	*pgtest.Server
}

// newServer starts a new server, or a standby of primary if that is not nil.
func newServer(t testing.TB, primary *server, settings ...string) *server {
	t.Helper()
	s := &server{pgtest.New(t, pgtest.BinDir(t))}
	s.Port, s.Password = testenv.Port(t), password
	if primary == nil {
		if err := os.WriteFile(filepath.Join(s.Socket, "pw"), []byte(password), 0o644); err != nil {
			t.Fatal(err)
		}
		s.InitFromTemplate("-A", "scram-sha-256", "--pwfile=pw", "--locale=C.UTF-8")
		settings = append(settings, "wal_level=replica", "max_wal_senders=4", "hot_standby=on")
	} else {
		s.Run("pg_basebackup", "-D", s.Data, "-R", "-c", "fast", "-d", primary.DSN()+" host=127.0.0.1 application_name=standby")
	}
	conf, err := os.OpenFile(filepath.Join(s.Data, "postgresql.auto.conf"), os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer conf.Close()
	for _, line := range append(settings, "shared_buffers='16MB'", "max_connections=50") {
		fmt.Fprintln(conf, line)
	}
	s.start()
	return s
}

func (s *server) start() {
	s.T.Helper()
	s.Start("listen_addresses=127.0.0.1")
}

func (s *server) target() string { return fmt.Sprintf("127.0.0.1:%d", s.Port) }

func (s *server) connect() (*pgx.Conn, error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	return pgx.Connect(ctx, s.DSN())
}

// ids reads the ids of the ledger, by scan or by index.
func (s *server) ids(byIndex bool) []uint64 {
	s.T.Helper()
	c, err := s.connect()
	if err != nil {
		s.T.Fatal(err)
	}
	defer func() { _ = c.Close(context.Background()) }()
	off := map[bool]string{true: "enable_seqscan", false: "enable_indexscan"}[byIndex]
	if _, err := c.Exec(context.Background(), "SET "+off+" = off; SET enable_bitmapscan = off; SET enable_indexonlyscan = off"); err != nil {
		s.T.Fatal(err)
	}
	rows, err := c.Query(context.Background(), "SELECT id FROM ledger ORDER BY id")
	if err != nil {
		s.T.Fatal(err)
	}
	out, err := pgx.CollectRows(rows, pgx.RowTo[uint64])
	if err != nil {
		s.T.Fatal(err)
	}
	return out
}

// patience is how long anything may take that has to happen.
const patience = time.Minute

// eventually waits for ok, and fails the test when it takes too long.
func eventually(t *testing.T, what string, ok func() bool) {
	t.Helper()
	for end := time.Now().Add(patience); !ok(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("waited %v for %s", patience, what)
		}
	}
}
