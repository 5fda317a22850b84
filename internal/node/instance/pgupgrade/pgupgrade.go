// Package pgupgrade runs pg_upgrade and what must follow it before a client may connect. The same
// code runs on the real data directory and, as a rehearsal, on a copy without the tables' rows.
package pgupgrade

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

// Dir is a data directory and its programs.
type Dir struct {
	Path, Bin string
	Major     int
}

// Host runs programs and touches files as the Postgres user.
type Host struct {
	OSUser     string
	AsPostgres func(func() error) error
	// Command prepares a program of the new version, and Run runs it.
	Command func(ctx context.Context, name string, args ...string) *exec.Cmd
	Run     func(*exec.Cmd) error
}

// A Job upgrades the stopped directory Old into the empty directory New.
type Job struct {
	Host
	Old, New Dir
	Facts    Facts
	Sockets  string       // a private directory with a short path
	Log      func(string) // receives pg_upgrade's output
	LogPath  string       // where users find that

	// Copy leaves the old files alone. Otherwise both directories share them, and nothing may
	// read or write a table until the old directory is given up.
	Copy bool
	// Rehearsal means that Old is a copy beside a running server, and has no rows.
	Rehearsal bool
	// Note, if set, is told about the names that the new version takes for itself.
	Note func(string)
}

// serverSettings keeps a server from touching anything outside d.
func (j Job) serverSettings(d Dir) []string {
	s := []string{"data_directory=" + d.Path, "external_pid_file=", "ssl=off", "archive_mode=off", "synchronous_standby_names="}
	if d.Major < 15 {
		s = append(s, "stats_temp_directory=pg_stat_tmp")
	}
	if d.Major >= 17 {
		s = append(s, "event_triggers=off")
	}
	if locks := j.Facts.locksPerTransaction(); locks > 0 {
		s = append(s, "max_locks_per_transaction="+strconv.Itoa(locks))
	}
	if j.Rehearsal { // the running server keeps its memory, and no worker acts on the outside world
		s = append(s, "shared_buffers=128MB", "huge_pages=off", "max_worker_processes=0", "max_logical_replication_workers=0")
	}
	return s
}

func options(settings []string) string { return "-c " + strings.Join(settings, " -c ") }

// port only names a socket in a private directory.
const port = 50432

// Upgrade runs pg_upgrade.
func (j Job) Upgrade(ctx context.Context) error {
	work, hba := filepath.Join(j.New.Path, "holdfast.work"), filepath.Join(j.Sockets, "hba")
	if err := j.AsPostgres(func() error {
		if err := os.MkdirAll(work, 0o700); err != nil {
			return err
		}
		return os.WriteFile(hba, []byte("local all all trust\n"), 0o600)
	}); err != nil {
		return err
	}
	args := []string{"-b", j.Old.Bin, "-B", j.New.Bin, "-d", j.Old.Path, "-D", j.New.Path, "-U", j.Facts.Superuser, "-s", j.Sockets,
		"-o", options(append(j.serverSettings(j.Old), "hba_file="+hba)), "-O", options(append(j.serverSettings(j.New), "hba_file="+hba)),
		"-p", strconv.Itoa(port), "-P", strconv.Itoa(port + 1), "-j", strconv.Itoa(min(runtime.NumCPU(), 8))}
	if !j.Copy {
		args = append(args, "--link")
	}
	cmd := j.Command(ctx, "pg_upgrade", args...)
	cmd.Dir, cmd.Env = work, append(cmd.Env, "PGOPTIONS="+pgsession.Maintenance(j.Old.Major).Options(), "PGCTLTIMEOUT=3600")
	var out strings.Builder
	cmd.Stdout, cmd.Stderr = &out, &out
	err := j.Run(cmd)
	if err == nil {
		j.Log(out.String())
		return j.AsPostgres(func() error { return os.RemoveAll(work) })
	}
	r := j.readReport(work)
	j.Log(out.String() + r.details)
	if names := lostDatabases(r.details, j.Facts.databaseNames); len(names) > 0 {
		return fmt.Errorf("pg_upgrade cannot restore database %s, whose name is in another encoding than its contents: "+
			"give it an ASCII name with ALTER DATABASE ... RENAME TO, and rename it back after the upgrade", strings.Join(names, ", "))
	}
	if len(r.objects) > 0 {
		objects := strings.Join(r.objects, ", nor ")
		if advice := pathAdvice(objects); advice != "" {
			return fmt.Errorf("PostgreSQL %d cannot restore %s: %s. Otherwise, change or drop the object", j.New.Major, objects, advice)
		}
		return fmt.Errorf("PostgreSQL %d cannot restore %s. Change or drop that. If it should work, install the newest minor release of version %[1]d", j.New.Major, objects)
	}
	if text := failureText(out.String(), r.details); text != "" {
		err = errors.New(text)
	}
	return fmt.Errorf("pg_upgrade: %w (see %s)", err, j.LogPath)
}

// noVacuum also keeps the vacuum against wraparound from writing to files that the old directory shares.
var noVacuum = []string{"autovacuum_freeze_max_age=2000000000", "autovacuum_multixact_freeze_max_age=2000000000"}

// withServer runs fn beside a server on d that no client can reach, and stops it cleanly.
func (j Job) withServer(ctx context.Context, d Dir, settings []string, fn func(superuser *pgx.ConnConfig) error) error {
	install, err := localpg.Find(ctx, d.Bin, d.Major, j.OSUser)
	if err != nil {
		return err
	}
	s, err := install.Start(ctx, d.Path, slices.Concat(j.serverSettings(d), noVacuum, settings)...)
	if err != nil {
		return err
	}
	defer s.Kill()
	cfg, err := s.Login(j.Facts.Superuser, "template1", pgsession.Superuser(d.Major))
	if err != nil {
		return err
	}
	if err := s.AwaitReady(); err != nil {
		return err
	}
	if err := fn(cfg); err != nil {
		return err
	}
	return s.Stop()
}

// PrepareForStandbys starts and stops New, and creates a slot that retains its WAL from then on.
// pg_resetwal has recorded wal_level = minimal, with which no standby starts.
func (j Job) PrepareForStandbys(ctx context.Context, slot string) error {
	j.Facts = Facts{Superuser: j.Facts.Superuser} // standbys would inherit a raised max_locks_per_transaction
	return j.withServer(ctx, j.New, nil, func(superuser *pgx.ConnConfig) error {
		return inDatabase(ctx, superuser, superuser.Database, func(c *pgx.Conn) error {
			_, err := c.Exec(ctx, "SELECT pg_create_physical_replication_slot($1, true)", slot)
			return err
		})
	})
}

// inDatabase runs fn in a session like those of cfg.
func inDatabase(ctx context.Context, cfg *pgx.ConnConfig, database string, fn func(*pgx.Conn) error) error {
	c, err := pgsession.OpenIn(ctx, cfg, database)
	if err == nil {
		err = fn(c)
		_ = c.Close(ctx)
	}
	if err != nil {
		return fmt.Errorf("database %s: %w", database, err)
	}
	return nil
}

// withOwnSettings returns cfg for statements that evaluate users' expressions.
func withOwnSettings(cfg *pgx.ConnConfig, major int) *pgx.ConnConfig {
	return pgsession.Maintenance(major).With("application_name", cfg.RuntimeParams["application_name"], "client_encoding", "UTF8", "synchronous_commit", "local").For(cfg)
}

func listDatabases(ctx context.Context, c *pgx.Conn) ([]string, error) {
	rows, _ := c.Query(ctx, "SELECT datname::text FROM pg_database WHERE datallowconn AND datconnlimit <> -2 ORDER BY 1")
	return pgx.CollectRows(rows, pgx.RowTo[string])
}
