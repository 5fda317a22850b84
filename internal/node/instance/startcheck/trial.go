package startcheck

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster/pgsettings"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/instance/certs"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/sys/childproc"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/sys/hostmemory"
	"github.com/holdfast-db/holdfast/internal/sys/scratchdir"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// trialServer is a temporary, empty Postgres on a private Unix socket. Only a login loads session
// libraries, and only a running server parses pg_hba.conf and extensions' settings on request.
type trialServer struct {
	*pgenv.Env
	own    pgconf.Own
	probed bool // a start probe has checked what depends on the real data directory
	dir    string
}

// RunTrial starts an empty server with own, logs in, and returns Postgres's objections. probed says that
// a start probe has checked what depends on the real data directory.
func RunTrial(ctx context.Context, en *pgenv.Env, own pgconf.Own, probed bool) (problems []string, err error) {
	return trialServer{Env: en, own: own, probed: probed}.run(ctx)
}

// trialRule admits the agent. Only root and the Postgres user can reach the socket.
const trialRule = "local all " + pgname.RoleAgent + " trust\n"

// trialCertificate holds a key and its certificate, for a host that has none yet. Without TLS,
// Postgres would report every hostssl rule as an error.
const trialCertificate = "trial.pem"

func (t trialServer) run(ctx context.Context) (problems []string, err error) {
	var dir *scratchdir.Dir
	err = t.User.As(func() (err error) {
		dir, err = scratchdir.Make(os.TempDir(), scratchdir.Prefix)
		return err
	})
	if err != nil {
		return nil, err
	}
	t.dir = dir.Path
	defer func() { _ = t.User.As(dir.Remove) }()
	if _, err := t.Output(t.Command(ctx, "initdb", "-D", t.dir, "-U", pgname.RoleAgent, "-A", "reject", "-E", "UTF8", "--locale=C", "--no-sync")); err != nil {
		return nil, err
	}
	pair, err := pki.SelfSigned(certs.Request("holdfast-trial"))
	if err != nil {
		return nil, err
	}
	if err := t.write(trialCertificate, string(pair.KeyPEM)+string(pair.CertPEM)); err != nil {
		return nil, err
	}
	if err := t.write("postgresql.conf", t.configuration()); err != nil {
		return nil, err
	}
	if err := t.write("pg_hba.conf", trialRule); err != nil {
		return nil, err
	}
	running, stop := context.WithCancel(ctx)
	defer stop()
	var log bytes.Buffer
	cmd := t.Command(running, "postgres", "-D", t.dir)
	cmd.Stderr, cmd.SysProcAttr.Pdeathsig = &log, syscall.SIGQUIT // SIGKILL would leak shared memory
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGQUIT) }
	exited, err := childproc.Start(cmd, startExpendable)
	if err != nil {
		return nil, err
	}
	ended := make(chan error, 1)
	go func() { ended <- <-exited; stop() }()
	problems, err = t.inspect(running)
	died := running.Err() != nil && ctx.Err() == nil
	stop()
	if exit := <-ended; died {
		return []string{"Postgres would not start: " + cmp.Or(startError(log.String()), fmt.Sprint(exit))}, nil
	}
	return problems, err
}

var fatalLine = regexp.MustCompile(`(?m)^(?:FATAL|PANIC|DETAIL|HINT):  (.*?)\.?$`)

func startError(log string) string {
	var parts []string
	log = log[max(0, strings.Index(log, "FATAL:  ")):] // earlier details belong to other messages
	for _, m := range fatalLine.FindAllStringSubmatch(log, 3) {
		parts = append(parts, m[1])
	}
	return strings.Join(parts, ". ")
}

func (t trialServer) write(name, text string) error {
	return t.User.As(func() error { return os.WriteFile(filepath.Join(t.dir, name), []byte(text), 0o600) })
}

func (t trialServer) configuration() string {
	settings := pgsettings.Merge(t.own.Settings, map[string]string{
		"listen_addresses": "", "port": "5432", "unix_socket_directories": t.dir, "log_line_prefix": "", "fsync": "off",
		"max_worker_processes": "0", // extensions' workers could act on the outside world
		"archive_mode":         "off",
	})
	for _, name := range []string{"ssl", "ssl_ca_file", "ssl_cert_file", "ssl_key_file"} {
		settings[name] = pgconf.CommandLineSettings[name](t.Env)
	}
	if !fileops.Exists(settings["ssl_key_file"]) { // no agent has run
		settings["ssl_ca_file"], settings["ssl_cert_file"], settings["ssl_key_file"] = "", trialCertificate, trialCertificate
	}
	for _, name := range fileSettings {
		if path := settings[name]; path != "" && !filepath.IsAbs(path) {
			settings[name] = filepath.Join(t.DataDir, path)
		}
	}
	delete(settings, "stats_temp_directory") // it would be shared with the real server
	if t.probed {                            // the real WAL segments may be smaller
		delete(settings, "min_wal_size")
		delete(settings, "max_wal_size")
	}
	if t.probed || hostmemory.Read(os.DirFS("/"), 0, 0).Reserves() {
		settings["huge_pages"], settings["shared_buffers"] = "off", "16MB"
	}
	var b strings.Builder
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		fmt.Fprintf(&b, "%s = %s\n", name, pgconf.QuoteValue(settings[name]))
	}
	return b.String()
}

// trialSQL checks only extensions' settings: others may name objects that the empty server lacks.
const trialSQL = `SELECT format('the extension rejects %s = %L: check the name and the value', name, setting)
		FROM pg_file_settings WHERE error IS NOT NULL AND name LIKE '%.%'
	UNION ALL SELECT format('%s: %s', ($1::text[])[line_number], coalesce(error, 'invalid rule'))
		FROM pg_hba_file_rules WHERE error IS NOT NULL OR type IS NULL`

func (t trialServer) inspect(ctx context.Context) ([]string, error) {
	cfg, err := pgsession.Local(postmaster.SocketPath(t.dir, 5432), pgname.RoleAgent, "postgres", pgsession.AnyRole(t.Major).Without("local_preload_libraries"))
	if err != nil {
		return nil, err
	}
	var c *pgx.Conn
	if timeout := wait.Until(ctx, 25*time.Millisecond, func() bool {
		c, err = pgsession.Open(ctx, cfg)
		return err == nil || pgsession.SQLState(err) != "" && pgsession.SQLState(err) != session.CannotConnectNow
	}); timeout != nil {
		return nil, timeout
	}
	if err != nil {
		return []string{fmt.Sprintf("nobody could log in: %v", session.ConnectCause(err))}, nil
	}
	defer session.Close(c)
	if err := t.write("pg_hba.conf", strings.Join(t.own.HBA, "\n")+"\n"); err != nil { // parsed by the view, never loaded
		return nil, err
	}
	var labels []string
	for _, rule := range t.own.HBA {
		labels = append(labels, pgsettings.Redact(rule))
	}
	rows, err := c.Query(ctx, trialSQL, labels)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, pgx.RowTo[string])
}
