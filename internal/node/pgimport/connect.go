//go:build linux

package pgimport

import (
	"context"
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
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
)

// sessionSettings makes both servers print values and names alike, whatever their version and the
// user's settings.
var sessionSettings = pgsession.AnyRole(0).Without("lock_timeout", "client_min_messages", "max_parallel_workers_per_gather", "transform_null_equals").With(
	"search_path", "pg_catalog, pg_temp", "DateStyle", "ISO, MDY", "TimeZone", "GMT", "extra_float_digits", "3", "lc_monetary", "C",
	"xmloption", "content", "row_security", "off", "synchronous_commit", "on", "quote_all_identifiers", "on")

// targetSessionSQL keeps passwords out of the server log.
const targetSessionSQL = `SET log_statement = none; SET log_min_error_statement = panic; SET log_min_duration_statement = -1;
SET log_min_duration_sample = -1; SET log_transaction_sample_rate = 0; SET log_parameter_max_length = 0; SET track_activities = off;
SET pg_stat_statements.track = none; SET lock_timeout = 0`

const (
	connectTimeout = 10 * time.Second
	// sourceLockTimeout bounds how long the application can queue behind one of our lock requests.
	sourceLockTimeout = "5s"
	superuser         = "holdfast"
)

// member is the cluster member on which this agent runs.
type member struct {
	Cluster, Self   string
	BinDir, OSUser  string
	DataDir, RunDir string
	ServerLog       string // the path of Postgres's log
	Port            int
}

// scratchDir holds the dump of the schema. It is on the data directory's disk.
func (h *member) scratchDir() string { return filepath.Clean(h.DataDir) + ".import" }

// rehearsalDir holds the scratch server of a check.
func (h *member) rehearsalDir() string { return h.scratchDir() + "-check" }

// server is where a copy goes: this member, or the scratch server of a rehearsal.
type server struct {
	socketDir   string
	port, major int
}

func (h *member) local() server {
	text, _ := os.ReadFile(filepath.Join(h.DataDir, "PG_VERSION")) // without it, no connection succeeds either
	major, _ := strconv.Atoi(strings.TrimSpace(string(text)))
	return server{h.RunDir, h.Port, major}
}

func (h *member) connect(ctx context.Context, database string, onNotice pgconn.NoticeHandler) (*pgx.Conn, error) {
	return h.local().connect(ctx, database, onNotice)
}

func (s server) params(database string) map[string]string {
	return map[string]string{"host": s.socketDir, "port": strconv.Itoa(s.port), "user": superuser, "dbname": database, "sslmode": "disable"}
}

// settings are for a superuser's session that fires no ordinary triggers, not even at its login.
func (s server) settings() pgsession.Settings {
	return pgsession.Maintenance(s.major).With("role", superuser, "session_replication_role", "replica")
}

func (s server) config(database string) (*pgx.ConnConfig, error) {
	socket := filepath.Join(s.socketDir, ".s.PGSQL."+strconv.Itoa(s.port))
	return pgsession.Local(socket, superuser, database, s.settings().With("application_name", "holdfast import"))
}

func (s server) connect(ctx context.Context, database string, onNotice pgconn.NoticeHandler) (*pgx.Conn, error) {
	config, err := s.config(database)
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
	c, err := pgsession.OpenForeign(ctx, config, sessionSettings)
	if err != nil {
		if e, ok := errors.AsType[*pgconn.PgError](err); ok {
			return nil, e
		}
		if e, ok := errors.AsType[*net.OpError](err); ok {
			return nil, e
		}
		return nil, err
	}
	if err := execAll(ctx, c, setup); err != nil {
		closeConn(c)
		return nil, err
	}
	return c, nil
}

func (h *member) programs(ctx context.Context) (localpg.Install, error) {
	return localpg.Find(ctx, h.BinDir, 0, h.OSUser)
}

// source opens sessions on the server that the database comes from.
type source struct {
	params   map[string]string // for libpq and pgx, without the password
	password string
	excluded []string // schemas that catalog queries skip
	identity string   // if set, a session on another database is refused
	dir      string   // holds the TLS files
}

// openSource writes the TLS files to tmpfs. The caller must call close.
func (h *member) openSource(ctx context.Context, info conninfo.Info, name string) (*source, error) {
	s := &source{params: maps.Clone(info.Params), password: info.Password}
	s.params["application_name"] = name
	if strings.Contains(s.params["host"], ",") {
		s.params["target_session_attrs"] = "read-write"
	}
	if len(info.Files) == 0 {
		return s, nil
	}
	in, err := h.programs(ctx)
	if err != nil {
		return nil, err
	}
	run, err := os.OpenRoot(h.RunDir)
	if err != nil {
		return nil, err
	}
	defer run.Close() //nolint:errcheck // a directory
	dir := tlsDirPrefix + newID()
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
		s.params[key] = filepath.Join(h.RunDir, file)
	}
	if err = errors.Join(err, in.Chown(run, dir)); err != nil {
		s.close()
		return nil, fmt.Errorf("write the source's TLS files: %w", err)
	}
	return s, nil
}

const tlsDirPrefix = "import-tls-"

func (s *source) close() {
	if s.dir != "" {
		_ = os.RemoveAll(s.dir)
	}
}

func (s *source) database() string { return s.params["dbname"] }

// dialer gives up on a silent host after about 30 s.
var dialer = net.Dialer{KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: 10 * time.Second, Interval: 5 * time.Second, Count: 4}}

// errOtherSource means that the connection string now leads to another database.
var errOtherSource = errors.New("the source is not the database that the import began with")

// readIdentity returns what survives a failover of the source. Some providers hide the system identifier.
func readIdentity(ctx context.Context, c *pgx.Conn, database string) (string, error) {
	oid, err := value[string](ctx, c, "SELECT coalesce((SELECT oid::text FROM pg_database WHERE datname = $1), '')", database)
	if err != nil {
		return "", err
	}
	system, err := value[string](ctx, c, "SELECT system_identifier::text FROM pg_control_system()")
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
func (s *source) dial(ctx context.Context, database string, startup map[string]string, setup string) (*pgx.Conn, error) {
	config, err := pgx.ParseConfig(conninfo.Format(s.params))
	if err != nil {
		return nil, err
	}
	config.Password, config.Database, config.DialFunc = s.password, database, dialer.DialContext
	config.DefaultQueryExecMode = pgx.QueryExecModeSimpleProtocol
	maps.Copy(config.RuntimeParams, startup)
	if len(s.excluded) > 0 {
		setup += "; " + setListSQL(excludedSetting, s.excluded)
	}
	c, err := open(ctx, config, setup)
	if err != nil {
		return nil, fmt.Errorf("connect to the source: %w", err)
	}
	if err := s.recognize(ctx, c); err != nil {
		closeConn(c)
		return nil, err
	}
	return c, nil
}

// recognize keeps an import from taking another server's lack of a slot for a fact about its own.
func (s *source) recognize(ctx context.Context, c *pgx.Conn) error {
	if s.identity == "" {
		return nil
	}
	identity, err := readIdentity(ctx, c, s.database())
	if err != nil {
		return err
	}
	if !sameIdentity(identity, s.identity) {
		return errOtherSource
	}
	standby, err := value[bool](ctx, c, "SELECT pg_is_in_recovery()")
	if standby {
		return errors.New("the source has become a standby: run `holdfast import start` with the address of its primary")
	}
	return err
}

func (s *source) connectTo(ctx context.Context, database string) (*pgx.Conn, error) {
	return s.dial(ctx, database, nil, "SET lock_timeout = '"+sourceLockTimeout+"'")
}

func (s *source) connect(ctx context.Context) (*pgx.Conn, error) {
	return s.connectTo(ctx, s.database())
}

// connectReplication has no lock timeout, because a new slot waits for running transactions.
func (s *source) connectReplication(ctx context.Context) (*pgx.Conn, error) {
	return s.dial(ctx, s.database(), map[string]string{"replication": "database"}, "SET lock_timeout = 0; SET quote_all_identifiers = off")
}

// connectElsewhere opens a session in a maintenance database.
func (s *source) connectElsewhere(ctx context.Context) (c *pgx.Conn, err error) {
	for _, database := range []string{"postgres", "template1"} {
		if database == s.database() {
			continue
		}
		if c, err = s.connectTo(ctx, database); !refusedByServer(err) {
			break
		}
	}
	return c, err
}

// connectPastFence opens a session although the database may be closed. Recent minor versions
// exempt replication connections from the limit; otherwise the session is in another database.
func (s *source) connectPastFence(ctx context.Context) (*pgx.Conn, error) {
	c, closed := s.connect(ctx)
	if code := sqlState(closed); code != tooManyConnections && code != internalError {
		return c, closed
	}
	c, err := s.connectReplication(ctx)
	if refusedByServer(err) {
		c, err = s.connectElsewhere(ctx)
	}
	if refusedByServer(err) {
		return nil, closed
	}
	return c, err
}

// pair is a session on each side.
type pair struct{ source, target *pgx.Conn }

func (p pair) close() {
	closeConn(p.source)
	closeConn(p.target)
}

// openPairs opens one pair for each job.
func openPairs(ctx context.Context, src *source, target server, database string, jobs int) (pairs []pair, closeAll func(), err error) {
	pairs = make([]pair, jobs)
	closeAll = func() {
		for _, p := range pairs {
			p.close()
		}
	}
	for i := 0; i < len(pairs) && err == nil; i++ {
		if pairs[i].source, err = src.connect(ctx); err == nil {
			pairs[i].target, err = target.connect(ctx, database, nil)
		}
	}
	if err != nil {
		closeAll()
	}
	return pairs, closeAll, err
}

// snapshot shows exactly the transactions that commit before lsn. It lasts while conn stays idle.
type snapshot struct {
	conn *pgx.Conn
	name string
	lsn  wal.LSN
}

// createSlot waits for the source's running transactions.
func (s *source) createSlot(ctx context.Context, nameAndOptions string) (snap snapshot, err error) {
	if snap.conn, err = s.connectReplication(ctx); err != nil {
		return snap, err
	}
	results, err := snap.conn.PgConn().Exec(ctx, "CREATE_REPLICATION_SLOT "+nameAndOptions+" LOGICAL pgoutput EXPORT_SNAPSHOT").ReadAll()
	if err == nil {
		row := results[0].Rows[0]
		snap.name = string(row[2])
		snap.lsn, err = wal.ParseLSN(string(row[1]))
	}
	if err != nil {
		closeConn(snap.conn)
		return snap, fmt.Errorf("create a replication slot: %w", err)
	}
	return snap, nil
}

// eachTable spreads work over the pairs.
func eachTable(ctx context.Context, pairs []pair, tables []table, work func(context.Context, pair, table) error) error {
	queue := make(chan table, len(tables))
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

// backoff is the delay before the next attempt: 1 s, doubling to 30 s.
func backoff(failures int) time.Duration {
	return min(time.Second<<min(max(failures-1, 0), 5), 30*time.Second)
}

func makeScratchDir(in localpg.Install, dir string) error {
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

// isBackend reports whether a process belongs to this member's Postgres. A backup that is restored
// on this host has the same subscription and user, and would take changes that the target needs.
func (h *member) isBackend(pid int) bool {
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
