// Package peer connects to other members' Postgres, and records which one is the upstream.
package peer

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
	"github.com/holdfast-db/holdfast/internal/node/instance/certs"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// Client connects to other nodes' Postgres servers.
type Client struct {
	*pgenv.Env
	EndpointOf     func(cluster.NodeID) (Endpoint, bool)
	CredentialFrom func(ctx context.Context, of cluster.NodeID) (certs.Credential, error)
}

// Resolve returns a node's Postgres address and a credential for it.
func (pc *Client) Resolve(ctx context.Context, node cluster.NodeID) (Endpoint, certs.Credential, error) {
	at, ok := pc.EndpointOf(node)
	if !ok {
		return at, certs.Credential{}, fmt.Errorf("unknown Postgres address for %s", node)
	}
	cred, err := pc.CredentialFrom(ctx, node)
	if err != nil {
		return at, cred, fmt.Errorf("get replication credential from %s: %w", node, err)
	}
	return at, cred, nil
}

// Dial connects to another node's Postgres as the replication or the rewind role.
func (pc *Client) Dial(ctx context.Context, at Endpoint, cred certs.Credential, replication bool) (*pgx.Conn, error) {
	if replication {
		return pc.DialAs(ctx, at, cred, pgname.RoleReplication, true)
	}
	return pc.DialAs(ctx, at, cred, pgname.RoleRewind, false)
}

// DialAs is Dial for a given role.
func (pc *Client) DialAs(ctx context.Context, at Endpoint, cred certs.Credential, role string, replication bool) (*pgx.Conn, error) {
	cfg, err := pgsession.Config(role, "postgres", pgsession.AnyRole(pc.Major).With("application_name", pgname.Tool("agent", pc.Self)))
	if err != nil {
		return nil, err
	}
	if cfg.TLSConfig, err = cred.TLSConfig(); err != nil {
		return nil, err
	}
	cfg.Host, cfg.Port, cfg.ConnectTimeout = at.Host, uint16(at.Port), 2*time.Second
	if replication {
		cfg.RuntimeParams["replication"] = "true"
		cfg.DefaultQueryExecMode = pgx.QueryExecModeSimpleProtocol
	}
	c, err := pgsession.Open(ctx, cfg)
	if err != nil {
		return nil, fmt.Errorf("connect to Postgres at %s:%d: %w", at.Host, at.Port, session.ConnectCause(err))
	}
	return c, nil
}

// CreateSlot creates a physical slot that reserves WAL at once. An existing slot is not an
// error.
func (pc *Client) CreateSlot(ctx context.Context, at Endpoint, cred certs.Credential, slot string) error {
	ctx, end := context.WithTimeout(ctx, 3*time.Second)
	defer end()
	c, err := pc.Dial(ctx, at, cred, true)
	if err != nil {
		return err
	}
	defer session.Close(c)
	_, err = c.Exec(ctx, `CREATE_REPLICATION_SLOT "`+slot+`" PHYSICAL RESERVE_WAL`)
	if pgsession.SQLState(err) == "42710" { // duplicate_object
		return nil
	}
	return err
}

// DropSlot drops a slot. A missing slot is not an error.
func (pc *Client) DropSlot(ctx context.Context, at Endpoint, cred certs.Credential, slot string) error {
	ctx, end := context.WithTimeout(ctx, 3*time.Second)
	defer end()
	c, err := pc.Dial(ctx, at, cred, true)
	if err != nil {
		return err
	}
	defer session.Close(c)
	_, err = c.Exec(ctx, `DROP_REPLICATION_SLOT "`+slot+`" WAIT`) // a stream that has just ended may still hold it
	if pgsession.SQLState(err) == "42704" {
		return nil
	}
	return err
}

// SendFeedback attaches to an idle slot and sends one message. Its name is a tool's, so it
// acknowledges no commit.
func (pc *Client) SendFeedback(ctx context.Context, at Endpoint, cred certs.Credential, slot string, feedback []byte) error {
	ctx, cancel := context.WithTimeout(ctx, session.QueryTimeout)
	defer cancel()
	c, err := pc.Dial(ctx, at, cred, true)
	if err != nil {
		return err
	}
	defer session.Close(c)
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
	CredentialDir = "credential"
	ClientCert    = "client.crt"
	ClientKey     = "client.key"
	ServerRoot    = "root.crt"
)

// WriteCredential writes a credential to dir on tmpfs. The key comes last, since the rest is
// useless without it.
func (pc *Client) WriteCredential(dir string, c certs.Credential) error {
	if err := pc.MakeDir(dir, 0o700); err != nil {
		return err
	}
	if err := pc.WriteVolatile(filepath.Join(dir, ServerRoot), c.RootPEM); err != nil {
		return err
	}
	if err := pc.WriteVolatile(filepath.Join(dir, ClientCert), c.CertPEM); err != nil {
		return err
	}
	return pc.WriteVolatile(filepath.Join(dir, ClientKey), c.KeyPEM)
}

// WriteToolCredential writes a credential for one run of a tool, where no walreceiver finds
// it.
func (pc *Client) WriteToolCredential(cred certs.Credential, purpose string) (dir string, err error) {
	dir = filepath.Join(pc.RunDir, purpose)
	if err := os.RemoveAll(dir); err != nil {
		return "", err
	}
	return dir, pc.WriteCredential(dir, cred)
}

// StreamConninfo returns primary_conninfo for streaming as name. The cluster's short timeouts are
// set here, because the server-wide ones also apply to subscriptions and logical consumers.
// TCP timeouts stand in for wal_receiver_timeout, which cannot be set per connection.
func (pc *Client) StreamConninfo(at Endpoint, name string, file func(string) string) string {
	millis := func(d time.Duration) string { return strconv.FormatInt((d + pc.Patience).Milliseconds(), 10) }
	return conninfo("host", at.Host, "port", strconv.Itoa(at.Port), "user", pgname.RoleReplication, "dbname", pc.streamDatabase(),
		"application_name", name, "sslmode", "verify-ca", "sslcert", file(ClientCert), "sslkey", file(ClientKey),
		"sslrootcert", file(ServerRoot), "gssencmode", "disable", "connect_timeout", "2", "tcp_user_timeout", millis(3*time.Second),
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

// ToolConninfo returns a tool's connection string. Its application_name never matches a
// member.
func (pc *Client) ToolConninfo(at Endpoint, dir, role, db, purpose string) string {
	return conninfo("host", at.Host, "port", strconv.Itoa(at.Port), "user", role, "dbname", db,
		"application_name", pgname.Tool(purpose, pc.Self), "sslmode", "verify-ca",
		"sslcert", filepath.Join(dir, ClientCert), "sslkey", filepath.Join(dir, ClientKey), "sslrootcert", filepath.Join(dir, ServerRoot),
		"gssencmode", "disable", "connect_timeout", "3", "tcp_user_timeout", "10000",
		"keepalives_idle", "2", "keepalives_interval", "2", "keepalives_count", "4",
		"options", pgsession.AnyRole(pc.Major).With("wal_sender_timeout", "60s").Options()) // a slow local disk must not abort the copy
}

// RemoteWAL reads another node's pg_wal through its server.
type RemoteWAL struct{ Conn *pgx.Conn }

// Read returns up to n bytes of a file in pg_wal, or nil if it is missing.
func (s RemoteWAL) Read(ctx context.Context, name string, off, n int64) ([]byte, error) {
	var b []byte
	err := s.Conn.QueryRow(ctx, "SELECT pg_read_binary_file($1, $2, $3, true)", "pg_wal/"+name, off, n).Scan(&b)
	return b, err
}

// Histories returns the histories of the timelines that have WAL, newest first.
func (s RemoteWAL) Histories(ctx context.Context) ([][]cluster.Branch, error) {
	rows, err := s.Conn.Query(ctx, "SELECT pg_ls_dir('pg_wal', true, false)")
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
			b, err := s.Read(ctx, wal.HistoryName(t), 0, 1<<20)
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
func (pc *Client) streamDatabase() string {
	if pc.Major >= pgconf.SlotSyncMajor {
		return session.DefaultLogin.Database
	}
	return "replication"
}

// CredentialPath returns one of the files that a walreceiver reads.
func (pc *Client) CredentialPath(name string) string {
	return filepath.Join(pc.RunDir, CredentialDir, name)
}
