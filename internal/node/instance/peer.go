package instance

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgproto3"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// peerClient connects to other nodes' Postgres servers.
type peerClient struct {
	*env
	address    func(cluster.NodeID) (Endpoint, bool)
	credential func(ctx context.Context, of cluster.NodeID) (Credential, error)
}

// resolve returns a node's Postgres address and a credential for it.
func (pc *peerClient) resolve(ctx context.Context, node cluster.NodeID) (Endpoint, Credential, error) {
	at, ok := pc.address(node)
	if !ok {
		return at, Credential{}, fmt.Errorf("unknown Postgres address for %s", node)
	}
	cred, err := pc.credential(ctx, node)
	if err != nil {
		return at, cred, fmt.Errorf("get replication credential from %s: %w", node, err)
	}
	return at, cred, nil
}

// dial connects to another node's Postgres as the replication or the rewind role.
func (pc *peerClient) dial(ctx context.Context, at Endpoint, cred Credential, replication bool) (*pgx.Conn, error) {
	if replication {
		return pc.dialAs(ctx, at, cred, roleReplication, true)
	}
	return pc.dialAs(ctx, at, cred, roleRewind, false)
}

func (pc *peerClient) dialAs(ctx context.Context, at Endpoint, cred Credential, role string, replication bool) (*pgx.Conn, error) {
	cfg, err := pgsession.Config(role, "postgres", pgsession.AnyRole(pc.major).With("application_name", ToolName("agent", pc.cfg.Self)))
	if err != nil {
		return nil, err
	}
	if cfg.TLSConfig, err = cred.tlsConfig(); err != nil {
		return nil, err
	}
	cfg.Host, cfg.Port, cfg.ConnectTimeout = at.Host, uint16(at.Port), 2*time.Second
	if replication {
		cfg.RuntimeParams["replication"] = "true"
		cfg.DefaultQueryExecMode = pgx.QueryExecModeSimpleProtocol
	}
	c, err := pgsession.Open(ctx, cfg)
	if err != nil {
		return nil, fmt.Errorf("connect to Postgres at %s:%d: %w", at.Host, at.Port, connectCause(err))
	}
	return c, nil
}

// createSlot creates a physical slot that reserves WAL at once. An existing slot is not an
// error.
func (pc *peerClient) createSlot(ctx context.Context, at Endpoint, cred Credential, slot string) error {
	ctx, end := context.WithTimeout(ctx, 3*time.Second)
	defer end()
	c, err := pc.dial(ctx, at, cred, true)
	if err != nil {
		return err
	}
	defer closeConn(c)
	_, err = c.Exec(ctx, `CREATE_REPLICATION_SLOT "`+slot+`" PHYSICAL RESERVE_WAL`)
	if sqlState(err) == "42710" { // duplicate_object
		return nil
	}
	return err
}

// dropSlot drops a slot. A missing slot is not an error.
func (pc *peerClient) dropSlot(ctx context.Context, at Endpoint, cred Credential, slot string) error {
	ctx, end := context.WithTimeout(ctx, 3*time.Second)
	defer end()
	c, err := pc.dial(ctx, at, cred, true)
	if err != nil {
		return err
	}
	defer closeConn(c)
	_, err = c.Exec(ctx, `DROP_REPLICATION_SLOT "`+slot+`" WAIT`) // a stream that has just ended may still hold it
	if sqlState(err) == "42704" {
		return nil
	}
	return err
}

// sendFeedback attaches to an idle slot and sends one message. Its name is a tool's, so it
// acknowledges no commit.
func (pc *peerClient) sendFeedback(ctx context.Context, at Endpoint, cred Credential, slot string, feedback []byte) error {
	ctx, cancel := context.WithTimeout(ctx, queryTimeout)
	defer cancel()
	c, err := pc.dial(ctx, at, cred, true)
	if err != nil {
		return err
	}
	defer closeConn(c)
	var position string
	if err := c.QueryRow(ctx, "IDENTIFY_SYSTEM").Scan(nil, nil, &position, nil); err != nil {
		return err
	}
	f := c.PgConn().Frontend()
	f.Send(&pgproto3.Query{String: `START_REPLICATION SLOT "` + slot + `" PHYSICAL ` + position})
	for {
		if err := f.Flush(); err != nil {
			return err
		}
		m, err := c.PgConn().ReceiveMessage(ctx)
		if err != nil {
			return err
		}
		switch m := m.(type) {
		case *pgproto3.CopyBothResponse:
			f.Send(&pgproto3.CopyData{Data: feedback})
			f.Send(&pgproto3.CopyDone{})
		case *pgproto3.ErrorResponse:
			return pgconn.ErrorResponseToPgError(m)
		case *pgproto3.ReadyForQuery:
			return nil
		}
	}
}

// The files that a walreceiver reads whenever it connects.
const (
	credentialDir = "credential"
	clientCert    = "client.crt"
	clientKey     = "client.key"
	serverRoot    = "root.crt"
)

// writeCredential writes a credential to dir on tmpfs. The key comes last, since the rest is
// useless without it.
func (pc *peerClient) writeCredential(dir string, c Credential) error {
	if err := pc.makeDir(dir, 0o700); err != nil {
		return err
	}
	if err := pc.writeVolatile(filepath.Join(dir, serverRoot), c.RootPEM); err != nil {
		return err
	}
	if err := pc.writeVolatile(filepath.Join(dir, clientCert), c.CertPEM); err != nil {
		return err
	}
	return pc.writeVolatile(filepath.Join(dir, clientKey), c.KeyPEM)
}

// writeToolCredential writes a credential for one run of a tool, where no walreceiver finds
// it.
func (pc *peerClient) writeToolCredential(cred Credential, purpose string) (dir string, err error) {
	dir = filepath.Join(pc.cfg.RunDir, purpose)
	if err := os.RemoveAll(dir); err != nil {
		return "", err
	}
	return dir, pc.writeCredential(dir, cred)
}

// streamConninfo returns primary_conninfo for streaming as name. The cluster's short timeouts are
// set here, because the server-wide ones also apply to subscriptions and logical consumers.
// TCP timeouts stand in for wal_receiver_timeout, which cannot be set per connection.
func (pc *peerClient) streamConninfo(at Endpoint, name string, file func(string) string) string {
	millis := func(d time.Duration) string { return strconv.FormatInt((d + pc.cfg.Patience).Milliseconds(), 10) }
	return conninfo("host", at.Host, "port", strconv.Itoa(at.Port), "user", roleReplication, "dbname", pc.streamDatabase(),
		"application_name", name, "sslmode", "verify-ca", "sslcert", file(clientCert), "sslkey", file(clientKey),
		"sslrootcert", file(serverRoot), "gssencmode", "disable", "connect_timeout", "2", "tcp_user_timeout", millis(3*time.Second),
		"keepalives_idle", "1", "keepalives_interval", "1", "keepalives_count", "3", "options", "-c wal_sender_timeout=60s") // the primary's agent ends a dead stream sooner
}

// conninfo joins keywords and values as libpq reads them.
func conninfo(kv ...string) string {
	var b strings.Builder
	for n := 0; n+1 < len(kv); n += 2 {
		if n > 0 {
			b.WriteByte(' ')
		}
		fmt.Fprintf(&b, "%s='%s'", kv[n], strings.ReplaceAll(strings.ReplaceAll(kv[n+1], `\`, `\\`), "'", `\'`))
	}
	return b.String()
}

// toolConninfo returns a tool's connection string. Its application_name never matches a
// member.
func (pc *peerClient) toolConninfo(at Endpoint, dir, role, db, purpose string) string {
	return conninfo("host", at.Host, "port", strconv.Itoa(at.Port), "user", role, "dbname", db,
		"application_name", ToolName(purpose, pc.cfg.Self), "sslmode", "verify-ca",
		"sslcert", filepath.Join(dir, clientCert), "sslkey", filepath.Join(dir, clientKey), "sslrootcert", filepath.Join(dir, serverRoot),
		"gssencmode", "disable", "connect_timeout", "3", "tcp_user_timeout", "10000",
		"keepalives_idle", "2", "keepalives_interval", "2", "keepalives_count", "4",
		"options", pgsession.AnyRole(pc.major).With("wal_sender_timeout", "60s").Options()) // a slow local disk must not abort the copy
}

// remoteWAL reads another node's pg_wal through its server.
type remoteWAL struct{ conn *pgx.Conn }

func (s remoteWAL) read(ctx context.Context, name string, off, n int64) ([]byte, error) {
	var b []byte
	err := s.conn.QueryRow(ctx, "SELECT pg_read_binary_file($1, $2, $3, true)", "pg_wal/"+name, off, n).Scan(&b)
	return b, err
}

// histories returns the histories of the timelines that have WAL, newest first.
func (s remoteWAL) histories(ctx context.Context) ([][]cluster.Branch, error) {
	rows, err := s.conn.Query(ctx, "SELECT pg_ls_dir('pg_wal', true, false)")
	if err != nil {
		return nil, err
	}
	names, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return nil, err
	}
	begun := map[cluster.Timeline]bool{}
	for _, name := range names {
		var t uint32
		if _, err := fmt.Sscanf(name, "%08X", &t); err == nil && len(name) == 24 {
			begun[cluster.Timeline(t)] = true
		}
	}
	out := [][]cluster.Branch{}
	for t := range begun {
		h := []cluster.Branch{{Timeline: t}}
		if t != 1 {
			b, err := s.read(ctx, wal.HistoryName(t), 0, 1<<20)
			if err != nil {
				return nil, err
			}
			var reserved bool
			if h, reserved, err = wal.ParseHistory(t, b); err != nil || reserved {
				continue
			}
		}
		out = append(out, h)
	}
	slices.SortFunc(out, func(a, b []cluster.Branch) int { return int(b[len(b)-1].Timeline) - int(a[len(a)-1].Timeline) })
	return out, nil
}

// Endpoint is where a node's Postgres listens.
type Endpoint struct {
	Host string
	Port int
}

// streamDatabase returns the dbname of primary_conninfo. Only slot synchronization uses it.
func (pc *peerClient) streamDatabase() string {
	if pc.major >= slotSyncMajor {
		return defaultLogin.database
	}
	return "replication"
}

func (pc *peerClient) credentialPath(name string) string {
	return filepath.Join(pc.cfg.RunDir, credentialDir, name)
}
