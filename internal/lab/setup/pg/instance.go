// Package pg is what the lab's Postgres setups share: a controller for one server, and
// the ledger. It is independent of the agent's controller, which the lab judges.
package pg

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"path/filepath"
	"sort"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Port is where every server of the lab listens.
const Port = 5432

// Deadlines of a server's start and fast shutdown, before scaling.
const (
	StartDeadline = 60 * time.Second
	StopGrace     = 30 * time.Second
)

// Instance is one data directory and the server that may run on it.
type Instance struct {
	Host     place.Host
	Name     string // application_name as a standby
	BinDir   string
	DataDir  string
	SockDir  string // unix sockets; short, since a socket's path is limited to 107 bytes
	Addr     string // listen address
	Port     int
	User     string // superuser
	Password string
	PassFile string // libpq password file, 0600, for programs and walreceivers
	Log      io.Writer
	TCP      bool // Connect uses Addr, for a host that cannot dial its unix sockets
	// NoSync leaves out the flushes of initdb and pg_basebackup: only for a
	// caller who makes the disk durable as a whole before it matters.
	NoSync bool

	// TimeoutFactor multiplies the connection timeout; 0 means 1.
	TimeoutFactor float64

	proc place.Process
}

// Settings are server settings, name to value, written in sorted order.
type Settings map[string]string

// Init makes a new, empty data directory with checksums, scram on every
// connection and the locale of a holdfast cluster.
func (i *Instance) Init(ctx context.Context, s Settings) error {
	if err := i.writePassFile(ctx); err != nil {
		return err
	}
	// initdb reads the superuser's password from a file; it lies beside the
	// sockets, in memory, and only as long as initdb runs.
	pw := filepath.Join(i.SockDir, "initdb-password")
	if err := i.Host.Put(ctx, pw, []byte(i.Password+"\n"), 0o600); err != nil {
		return err
	}
	_, err := i.Host.Run(ctx, place.Cmd{
		Path: i.prog("initdb"),
		Args: append([]string{"-D", i.DataDir, "-U", i.User, "--pwfile=" + pw, "-A", "scram-sha-256", "-k", "-E", "UTF8", "--locale=C", "--lc-ctype=" + postgres.CType}, i.noSync()...),
	})
	_, rmErr := i.Host.Run(context.WithoutCancel(ctx), place.Cmd{Path: "/bin/rm", Args: []string{"-f", pw}})
	if err := errors.Join(err, rmErr); err != nil {
		return fmt.Errorf("initdb on %s: %w", i.Name, err)
	}
	if err := i.allowNetwork(ctx); err != nil {
		return err
	}
	return i.Configure(ctx, s)
}

// noSync is the flag of initdb and pg_basebackup.
func (i *Instance) noSync() []string {
	if i.NoSync {
		return []string{"--no-sync"}
	}
	return nil
}

// allowNetwork lets password holders in from everywhere the host can be reached.
func (i *Instance) allowNetwork(ctx context.Context) error {
	hba := "local all all scram-sha-256\n" +
		"local replication all scram-sha-256\n" +
		"host all all all scram-sha-256\n" +
		"host replication all all scram-sha-256\n"
	return i.Host.Put(ctx, filepath.Join(i.DataDir, "pg_hba.conf"), []byte(hba), 0o600)
}

func (i *Instance) writePassFile(ctx context.Context) error {
	return i.Host.Put(ctx, i.PassFile, []byte(i.PassLine()), 0o600)
}

// PassLine is what a libpq password file needs to log in at any server of this
// cluster: a secret.
func (i *Instance) PassLine() string {
	return fmt.Sprintf("*:*:*:%s:%s\n", i.User, i.Password)
}

const managedConf = "holdfast.conf"

// Configure replaces the managed settings. They take effect at the next start
// or Reload. The file is flushed before it takes the old one's place, since
// a power cut may follow.
func (i *Instance) Configure(ctx context.Context, s Settings) error {
	names := make([]string, 0, len(s))
	for n := range s {
		names = append(names, n)
	}
	sort.Strings(names)
	var b strings.Builder
	b.WriteString("# Managed by holdfast: changes here are overwritten.\n")
	for _, n := range names {
		fmt.Fprintf(&b, "%s = '%s'\n", n, strings.NewReplacer("'", "''", `\`, `\\`).Replace(s[n]))
	}
	if err := i.Host.Put(ctx, filepath.Join(i.DataDir, managedConf), []byte(b.String()), 0o600); err != nil {
		return err
	}
	main := filepath.Join(i.DataDir, "postgresql.conf")
	have, err := i.Host.Get(ctx, main)
	if err != nil {
		return err
	}
	include := "include_if_exists = '" + managedConf + "'\n"
	if strings.Contains(string(have), include) {
		return nil
	}
	return i.Host.Put(ctx, main, append(have, include...), 0o600)
}

// Start starts the server and returns when it accepts connections, also as a
// standby. It fails when the server ends first or ctx ends.
func (i *Instance) Start(ctx context.Context) error {
	if i.Running() {
		return nil
	}
	if err := i.writePassFile(ctx); err != nil {
		return err
	}
	p, err := i.Host.Start(ctx, place.Cmd{
		Path:   i.prog("postgres"),
		Args:   []string{"-D", i.DataDir, "-c", "unix_socket_directories=" + i.SockDir, "-c", "listen_addresses=" + i.Addr, "-c", "port=" + strconv.Itoa(i.Port)},
		Stdout: i.Log, Stderr: i.Log,
	})
	if err != nil {
		return fmt.Errorf("start postgres on %s: %w", i.Name, err)
	}
	i.proc = p
	return i.WaitReady(ctx)
}

// WaitReady waits until the server accepts connections.
func (i *Instance) WaitReady(ctx context.Context) error {
	tick := time.NewTicker(20 * time.Millisecond)
	defer tick.Stop()
	var last error
	for {
		c, err := i.Connect(ctx)
		if err == nil {
			return c.Close(ctx)
		}
		if ctx.Err() == nil {
			last = err
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("postgres on %s does not accept connections: %w (last: %v)", i.Name, context.Cause(ctx), last)
		case <-i.proc.Done():
			return fmt.Errorf("postgres on %s exited during startup: %w; see its log", i.Name, errOr(i.proc.Wait(), "exit 0"))
		case <-tick.C:
		}
	}
}

func errOr(err error, what string) error {
	if err != nil {
		return err
	}
	return errors.New(what)
}

// Running says whether the server started by this Instance still runs.
func (i *Instance) Running() bool {
	if i.proc == nil {
		return false
	}
	return !wait.Received(i.proc.Done())
}

// Stop stops the server: fast, and when grace is over, immediate.
func (i *Instance) Stop(ctx context.Context, grace time.Duration) error {
	if !i.Running() {
		return nil
	}
	const sigint, sigquit = 2, 3
	if err := i.proc.Signal(sigint); err != nil {
		return fmt.Errorf("stop postgres on %s: %w", i.Name, err)
	}
	t := time.NewTimer(grace)
	defer t.Stop()
	select {
	case <-i.proc.Done():
		return nil
	case <-ctx.Done():
	case <-t.C:
	}
	if err := i.proc.Signal(sigquit); err != nil {
		return fmt.Errorf("stop postgres on %s (immediate shutdown): %w", i.Name, err)
	}
	select {
	case <-i.proc.Done():
		return nil
	case <-time.After(time.Minute):
		return fmt.Errorf("postgres on %s did not exit within a minute of SIGQUIT", i.Name)
	}
}

// Reload makes the server read its configuration again.
func (i *Instance) Reload() error {
	const sighup = 1
	return i.proc.Signal(sighup)
}

// Connect opens a superuser session.
func (i *Instance) Connect(ctx context.Context) (*pgx.Conn, error) {
	if i.TCP {
		return i.connect(ctx, "tcp", i.Addr, nil)
	}
	return i.connect(ctx, "unix", i.SockDir, nil)
}

// connect dials through the host, whose network the caller may not share.
func (i *Instance) connect(ctx context.Context, network, host string, params map[string]string) (*pgx.Conn, error) {
	cfg, err := pgx.ParseConfig("")
	if err != nil {
		return nil, err
	}
	cfg.Host, cfg.Port, cfg.User, cfg.Password, cfg.Database = host, uint16(i.Port), i.User, i.Password, "postgres"
	cfg.TLSConfig, cfg.Fallbacks = nil, nil
	cfg.ConnectTimeout = setup.Scale(5*time.Second, i.TimeoutFactor)
	cfg.RuntimeParams = map[string]string{"application_name": "holdfast", "lc_messages": "C"}
	maps.Copy(cfg.RuntimeParams, params)
	cfg.LookupFunc = func(_ context.Context, h string) ([]string, error) { return []string{h}, nil }
	cfg.DialFunc = func(ctx context.Context, _, _ string) (net.Conn, error) {
		addr := net.JoinHostPort(host, strconv.Itoa(i.Port))
		if network == "unix" {
			addr = filepath.Join(i.SockDir, ".s.PGSQL."+strconv.Itoa(i.Port))
		}
		return i.Host.Dial(ctx, network, addr)
	}
	return pgx.ConnectConfig(ctx, cfg)
}

// Exec runs statements one by one in a session of its own, each in autocommit.
func (i *Instance) Exec(ctx context.Context, sql ...string) error {
	c, err := i.Connect(ctx)
	if err != nil {
		return err
	}
	defer func() { _ = c.Close(context.WithoutCancel(ctx)) }()
	for _, q := range sql {
		if _, err := c.Exec(ctx, q); err != nil {
			return fmt.Errorf("%s on %s: %w", q, i.Name, err)
		}
	}
	return nil
}

// QueryText returns the first column of the first row as text; "" for NULL.
func (i *Instance) QueryText(ctx context.Context, sql string, args ...any) (string, error) {
	c, err := i.Connect(ctx)
	if err != nil {
		return "", err
	}
	defer func() { _ = c.Close(context.WithoutCancel(ctx)) }()
	var v *string
	if err := c.QueryRow(ctx, sql, args...).Scan(&v); err != nil {
		return "", fmt.Errorf("%s on %s: %w", sql, i.Name, err)
	}
	if v == nil {
		return "", nil
	}
	return *v, nil
}

func (i *Instance) prog(name string) string { return filepath.Join(i.BinDir, name) }

// ClientEnv is the environment with which libpq programs on the host log in.
func (i *Instance) ClientEnv() []string {
	return []string{
		"PGHOST=" + i.SockDir, "PGPORT=" + strconv.Itoa(i.Port), "PGUSER=" + i.User,
		"PGDATABASE=postgres", "PGPASSFILE=" + i.PassFile, "LC_ALL=C",
	}
}
