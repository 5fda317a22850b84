// Package connect opens sessions on the source and on the target, with settings that make both print values alike.
package connect

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/prometheus/procfs"
	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/conninfo"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/catalog"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/pgsql"
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// SessionSettings makes both servers print values and names alike, whatever their version and the
// user's settings.
var SessionSettings = pgsession.AnyRole(0).Without("lock_timeout", "client_min_messages", "max_parallel_workers_per_gather", "transform_null_equals").With(
	"search_path", "pg_catalog, pg_temp", "DateStyle", "ISO, MDY", "TimeZone", "GMT", "extra_float_digits", "3", "lc_monetary", "C",
	"xmloption", "content", "row_security", "off", "synchronous_commit", "on", "quote_all_identifiers", "on")

// targetSessionSQL keeps passwords out of the server log.
const targetSessionSQL = `SET log_statement = none; SET log_min_error_statement = panic; SET log_min_duration_statement = -1;
SET log_min_duration_sample = -1; SET log_transaction_sample_rate = 0; SET log_parameter_max_length = 0; SET track_activities = off;
SET pg_stat_statements.track = none; SET lock_timeout = 0`

const (
	connectTimeout = 10 * time.Second
	// SourceLockTimeout bounds how long the application can queue behind one of our lock requests.
	SourceLockTimeout = "5s"
	Superuser         = "holdfast"
)

// Member is the cluster member on which this agent runs.
type Member struct {
	Cluster, Self   string
	BinDir, OSUser  string
	DataDir, RunDir string
	ServerLog       string // the path of Postgres's log
	Port            int
}

// ScratchDir holds the dump of the schema. It is on the data directory's disk.
func (h *Member) ScratchDir() string { return filepath.Clean(h.DataDir) + ".import" }

// RehearsalDir holds the scratch server of a check.
func (h *Member) RehearsalDir() string { return h.ScratchDir() + "-check" }

// Server is where a copy goes: this member, or the scratch server of a rehearsal.
type Server struct {
	SocketDir   string
	Port, Major int
}

func (h *Member) Server() Server {
	text, _ := os.ReadFile(filepath.Join(h.DataDir, "PG_VERSION")) // without it, no connection succeeds either
	major, _ := strconv.Atoi(strings.TrimSpace(string(text)))
	return Server{h.RunDir, h.Port, major}
}

func (h *Member) Connect(ctx context.Context, database string, onNotice pgconn.NoticeHandler) (*pgx.Conn, error) {
	return h.Server().Connect(ctx, database, onNotice)
}

func (s Server) Params(database string) map[string]string {
	return map[string]string{"host": s.SocketDir, "port": strconv.Itoa(s.Port), "user": Superuser, "dbname": database, "sslmode": "disable"}
}

// Settings are for a superuser's session that fires no ordinary triggers, not even at its login.
func (s Server) Settings() pgsession.Settings {
	return pgsession.Maintenance(s.Major).With("role", Superuser, "session_replication_role", "replica")
}

func (s Server) Config(database string) (*pgx.ConnConfig, error) {
	socket := filepath.Join(s.SocketDir, ".s.PGSQL."+strconv.Itoa(s.Port))
	return pgsession.Local(socket, Superuser, database, s.Settings().With("application_name", "holdfast import"))
}

func (s Server) Connect(ctx context.Context, database string, onNotice pgconn.NoticeHandler) (*pgx.Conn, error) {
	config, err := s.Config(database)
	if err != nil {
		return nil, err
	}
	config.DefaultQueryExecMode, config.OnNotice = pgx.QueryExecModeExec, onNotice
	c, err := open(ctx, config, targetSessionSQL)
	if err != nil {
		return nil, fmt.Errorf("connect to database %s of this cluster: %w", database, err)
	}
	return c, nil
}

func open(ctx context.Context, config *pgx.ConnConfig, setup string) (*pgx.Conn, error) {
	config.ConnectTimeout = connectTimeout
	config.RuntimeParams["default_transaction_read_only"] = "off"
	if config.RuntimeParams["client_encoding"] == "" {
		config.RuntimeParams["client_encoding"] = "UTF8"
	}
	c, err := pgsession.OpenForeign(ctx, config, SessionSettings)
	if err != nil {
		if e, ok := errors.AsType[*pgconn.PgError](err); ok {
			return nil, e
		}
		if e, ok := errors.AsType[*net.OpError](err); ok {
			return nil, e
		}
		return nil, err
	}
	if err := pgsql.Exec(ctx, c, setup); err != nil {
		pgsql.Close(c)
		return nil, err
	}
	return c, nil
}

func (h *Member) Programs(ctx context.Context) (localpg.Install, error) {
	return localpg.Find(ctx, h.BinDir, 0, h.OSUser)
}

// Source opens sessions on the server that the database comes from.
type Source struct {
	Params   map[string]string // for libpq and pgx, without the password
	Password string
	Excluded []string // schemas that catalog queries skip
	Identity string   // if set, a session on another database is refused
	Locked   error    // if set, the credentials are unavailable, and every connection fails with it
	dir      string   // holds the TLS files
}

// OpenSource writes the TLS files to tmpfs. The caller must call Close.
func (h *Member) OpenSource(ctx context.Context, info conninfo.Info, name string) (*Source, error) {
	s := &Source{Params: maps.Clone(info.Params), Password: info.Password}
	s.Params["application_name"] = name
	if strings.Contains(s.Params["host"], ",") {
		s.Params["target_session_attrs"] = "read-write"
	}
	if len(info.Files) == 0 {
		return s, nil
	}
	in, err := h.Programs(ctx)
	if err != nil {
		return nil, err
	}
	run, err := os.OpenRoot(h.RunDir)
	if err != nil {
		return nil, err
	}
	defer run.Close() //nolint:errcheck // a directory
	dir := TLSDirPrefix + NewID()
	s.dir = filepath.Join(h.RunDir, dir)
	err = run.Mkdir(dir, 0o700)
	for key, contents := range info.Files {
		file := filepath.Join(dir, filepath.Base(key))
		if err == nil {
			err = run.WriteFile(file, contents, 0o600)
		}
		if err == nil {
			err = in.Chown(run, file)
		}
		s.Params[key] = filepath.Join(h.RunDir, file)
	}
	if err = errors.Join(err, in.Chown(run, dir)); err != nil {
		s.Close()
		return nil, fmt.Errorf("write the source's TLS files: %w", err)
	}
	return s, nil
}

const TLSDirPrefix = "import-tls-"

func (s *Source) Close() {
	if s.dir != "" {
		_ = os.RemoveAll(s.dir)
	}
}

func (s *Source) Database() string { return s.Params["dbname"] }

// dialer gives up on a silent host after about 30 s.
var dialer = net.Dialer{KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: 10 * time.Second, Interval: 5 * time.Second, Count: 4}}

// ErrOtherSource means that the connection string now leads to another database.
var ErrOtherSource = errors.New("the source is not the database that the import began with")

// ReadIdentity returns what survives a failover of the source. Some providers hide the system identifier.
func ReadIdentity(ctx context.Context, c *pgx.Conn, database string) (string, error) {
	oid, err := pgsql.Value[string](ctx, c, "SELECT coalesce((SELECT oid::text FROM pg_database WHERE datname = $1), '')", database)
	if err != nil {
		return "", err
	}
	system, err := pgsql.Value[string](ctx, c, "SELECT system_identifier::text FROM pg_control_system()")
	if _, refused := errors.AsType[*pgconn.PgError](err); refused {
		err = nil
	}
	return system + "/" + oid, err
}

func sameIdentity(a, b string) bool {
	systemA, oidA, _ := strings.Cut(a, "/")
	systemB, oidB, _ := strings.Cut(b, "/")
	return oidA == oidB && (systemA == systemB || systemA == "" || systemB == "")
}

// dial uses the simple protocol, the only one that replication connections accept.
func (s *Source) dial(ctx context.Context, database string, startup map[string]string, setup string) (*pgx.Conn, error) {
	if s.Locked != nil {
		return nil, s.Locked
	}
	config, err := pgx.ParseConfig(conninfo.Format(s.Params))
	if err != nil {
		return nil, err
	}
	config.Password, config.Database, config.DialFunc = s.Password, database, dialer.DialContext
	config.DefaultQueryExecMode = pgx.QueryExecModeSimpleProtocol
	maps.Copy(config.RuntimeParams, startup)
	if len(s.Excluded) > 0 {
		setup += "; " + pgsql.SetListSQL(catalog.ExcludedSetting, s.Excluded)
	}
	c, err := open(ctx, config, setup)
	if err != nil {
		return nil, fmt.Errorf("connect to the source: %w", err)
	}
	if err := s.recognize(ctx, c); err != nil {
		pgsql.Close(c)
		return nil, err
	}
	return c, nil
}

// recognize keeps an import from taking another server's lack of a slot for a fact about its own.
func (s *Source) recognize(ctx context.Context, c *pgx.Conn) error {
	if s.Identity == "" {
		return nil
	}
	identity, err := ReadIdentity(ctx, c, s.Database())
	if err != nil {
		return err
	}
	if !sameIdentity(identity, s.Identity) {
		return ErrOtherSource
	}
	standby, err := pgsql.Value[bool](ctx, c, "SELECT pg_is_in_recovery()")
	if standby {
		return errors.New("the source has become a standby: run `holdfast import start` with the address of its primary")
	}
	return err
}

func (s *Source) connectTo(ctx context.Context, database string) (*pgx.Conn, error) {
	return s.dial(ctx, database, nil, "SET lock_timeout = '"+SourceLockTimeout+"'")
}

func (s *Source) Connect(ctx context.Context) (*pgx.Conn, error) {
	return s.connectTo(ctx, s.Database())
}

// ConnectReplication has no lock timeout, because a new slot waits for running transactions.
func (s *Source) ConnectReplication(ctx context.Context) (*pgx.Conn, error) {
	return s.dial(ctx, s.Database(), map[string]string{"replication": "database"}, "SET lock_timeout = 0; SET quote_all_identifiers = off")
}

// ConnectElsewhere opens a session in a maintenance database.
func (s *Source) ConnectElsewhere(ctx context.Context) (c *pgx.Conn, err error) {
	for _, database := range []string{"postgres", "template1"} {
		if database == s.Database() {
			continue
		}
		c, err = s.connectTo(ctx, database)
		if !pgsql.RefusedByServer(err) {
			break
		}
	}
	return c, err
}

// ConnectPastFence opens a session although the database may be closed. Recent minor versions
// exempt replication connections from the limit; otherwise the session is in another database.
func (s *Source) ConnectPastFence(ctx context.Context) (*pgx.Conn, error) {
	c, closed := s.Connect(ctx)
	if code := pgsession.SQLState(closed); code != pgsql.TooManyConnections && code != pgsql.InternalError {
		return c, closed
	}
	c, err := s.ConnectReplication(ctx)
	if pgsql.RefusedByServer(err) {
		c, err = s.ConnectElsewhere(ctx)
	}
	if pgsql.RefusedByServer(err) {
		return nil, closed
	}
	return c, err
}

// Pair is a session on each side.
type Pair struct{ Source, Target *pgx.Conn }

func (p Pair) Close() {
	pgsql.Close(p.Source)
	pgsql.Close(p.Target)
}

// Alive reports whether both servers answer.
func (p Pair) Alive(ctx context.Context) bool {
	return pgsql.Exec(ctx, p.Source, "SELECT") == nil && pgsql.Exec(ctx, p.Target, "SELECT") == nil
}

// OpenPairs opens one pair for each job.
func OpenPairs(ctx context.Context, src *Source, target Server, database string, jobs int) (pairs []Pair, closeAll func(), err error) {
	pairs = make([]Pair, jobs)
	closeAll = func() {
		for _, p := range pairs {
			p.Close()
		}
	}
	for i := 0; i < len(pairs) && err == nil; i++ {
		pairs[i].Source, err = src.Connect(ctx)
		if err == nil {
			pairs[i].Target, err = target.Connect(ctx, database, nil)
		}
	}
	if err != nil {
		closeAll()
	}
	return pairs, closeAll, err
}

// Snapshot shows exactly the transactions that commit before lsn. It lasts while conn stays idle.
type Snapshot struct {
	Conn *pgx.Conn
	Name string
	LSN  wal.LSN
}

// CreateSlot waits for the source's running transactions.
func (s *Source) CreateSlot(ctx context.Context, nameAndOptions string) (snap Snapshot, err error) {
	if snap.Conn, err = s.ConnectReplication(ctx); err != nil {
		return snap, err
	}
	results, err := snap.Conn.PgConn().Exec(ctx, "CREATE_REPLICATION_SLOT "+nameAndOptions+" LOGICAL pgoutput EXPORT_SNAPSHOT").ReadAll()
	if err == nil {
		row := results[0].Rows[0]
		snap.Name = string(row[2])
		snap.LSN, err = wal.ParseLSN(string(row[1]))
	}
	if err != nil {
		pgsql.Close(snap.Conn)
		return snap, fmt.Errorf("create a replication slot: %w", err)
	}
	return snap, nil
}

// EachTable spreads work over the pairs.
func EachTable(ctx context.Context, pairs []Pair, tables []catalog.Table, work func(context.Context, Pair, catalog.Table) error) error {
	queue := make(chan catalog.Table, len(tables))
	for _, t := range tables {
		queue <- t
	}
	close(queue)
	workers, ctx := errgroup.WithContext(ctx)
	for _, p := range pairs {
		workers.Go(func() error {
			for t := range queue {
				if err := work(ctx, p, t); err != nil {
					return err
				}
			}
			return nil
		})
	}
	return workers.Wait()
}

// Backoff is the delay before the next attempt: 1 s, doubling to 30 s.
func Backoff(failures int) time.Duration {
	return min(time.Second<<min(max(failures-1, 0), 5), 30*time.Second)
}

// MakeScratchDir replaces dir with an empty directory that the Postgres user owns.
func MakeScratchDir(in localpg.Install, dir string) error {
	parent, err := os.OpenRoot(filepath.Dir(dir))
	if err != nil {
		return err
	}
	defer parent.Close() //nolint:errcheck // a directory
	name := filepath.Base(dir)
	if err := parent.RemoveAll(name); err != nil {
		return err
	}
	if err := parent.Mkdir(name, 0o700); err != nil {
		return err
	}
	return in.Chown(parent, name)
}

// IsBackend reports whether a process belongs to this member's Postgres. A backup that is restored
// on this host has the same subscription and user, and would take changes that the target needs.
func (h *Member) IsBackend(pid int) bool {
	pidFile, err := os.ReadFile(filepath.Join(h.DataDir, "postmaster.pid"))
	if err != nil {
		return false
	}
	process, err := procfs.NewProc(pid)
	if err != nil {
		return false
	}
	stat, err := process.Stat()
	return err == nil && strings.HasPrefix(string(pidFile), strconv.Itoa(stat.PPID)+"\n")
}

func NewID() string { return strings.ToLower(rand.Text()[:8]) }
