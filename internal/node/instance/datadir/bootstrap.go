package datadir

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// Bootstrap initializes the data directory, which must be missing or empty. A failure leaves it empty.
func (dd *Directory) Bootstrap(ctx context.Context) (cluster.Incarnation, error) {
	dir := dd.DataDir
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return 0, err
	}
	if fileops.Exists(filepath.Join(dir, "PG_VERSION")) {
		return 0, fmt.Errorf("%s already contains a data directory: adopt it or change postgres.data", dir)
	}
	if len(entries) > 0 {
		return 0, fmt.Errorf("%s is not empty (%s): empty it or change postgres.data", dir, entries[0].Name())
	}
	if err := diskspace.CheckFree(filepath.Dir(dir)); err != nil {
		return 0, err
	}
	if err := dd.MakeDir(dir, 0o700); err != nil {
		return 0, err
	}
	n, err := dd.initdb(ctx)
	if err != nil {
		err = fmt.Errorf("create data directory %s: %w", dir, err)
		if rmErr := fileops.EmptyDir(dir); rmErr != nil {
			return 0, errors.Join(err, rmErr)
		}
		return 0, err
	}
	return n, nil
}

func (dd *Directory) initdb(ctx context.Context) (cluster.Incarnation, error) {
	dir, work := dd.DataDir, filepath.Join(dd.DataDir, InitdbDir)
	// No role has a password yet; the agent uses peer authentication.
	args := []string{"-D", work, "-U", "postgres", "--auth-local=peer", "--auth-host=scram-sha-256", "-k", "-E", "UTF8", "--locale=C"}
	if dd.Major >= 14 {
		args = append(args, "--no-instructions")
	}
	_, err := dd.Output(dd.Command(ctx, "initdb", append(args, "--lc-ctype="+postgres.CType)...))
	if err != nil && strings.Contains(err.Error(), "locale name") { // initdb has no distinct exit code
		dd.Log.Warn("locale is not installed; lower(), upper() and ILIKE will handle only ASCII", "locale", postgres.CType)
		_, err = dd.Output(dd.Command(ctx, "initdb", args...))
	}
	if err != nil {
		return 0, err
	}
	conf := filepath.Join(work, "postgresql.conf")
	text, err := dd.config.ReadAsPostgres(conf)
	if err == nil {
		err = dd.config.WriteDurable(conf, append(text, localDiskSettings...))
	}
	if err != nil {
		return 0, err
	}
	entries, err := os.ReadDir(work)
	for _, e := range entries {
		err = errors.Join(err, os.Rename(filepath.Join(work, e.Name()), filepath.Join(dir, e.Name())))
	}
	if err != nil {
		return 0, err
	}
	if err := dd.prepare(ctx); err != nil {
		return 0, err
	}
	if err := atomicfile.SyncDir(dir); err != nil {
		return 0, err
	}
	if err := os.Remove(work); err != nil {
		return 0, err
	}
	if err := atomicfile.SyncDir(dir); err != nil {
		return 0, err
	}
	return dd.assignIncarnation()
}

// localDiskSettings go into postgresql.conf once. Clones and backups inherit them, every other source
// overrides them, and a data directory that already exists never gets them.
const localDiskSettings = `
# holdfast chose these for local NVMe when it created the cluster. "holdfast config set" overrides them.
# A random read costs about as much as a sequential one. At 4, the planner passes over useful indexes.
random_page_cost = 1.1
# The drive serves many reads at once, so bitmap scans may ask for pages ahead.
effective_io_concurrency = 64
# The same for vacuum, ANALYZE and a standby's replay.
maintenance_io_concurrency = 64
`

// InitdbDir is where initdb runs. While it exists, the data directory is unfinished and has
// never been started.
const InitdbDir = "holdfast.initdb"

// DiscardUnfinished empties a data directory whose creation was interrupted.
func (dd *Directory) DiscardUnfinished() error {
	work := filepath.Join(dd.DataDir, InitdbDir)
	if dd.CurrentIncarnation() != 0 || !fileops.Exists(work) {
		return nil
	}
	dd.Log.Info("discarding an interrupted initdb")
	entries, err := os.ReadDir(dd.DataDir)
	for _, e := range entries {
		if e.Name() != InitdbDir {
			err = errors.Join(err, os.RemoveAll(filepath.Join(dd.DataDir, e.Name())))
		}
	}
	if err = cmp.Or(err, atomicfile.SyncDir(dd.DataDir)); err != nil {
		return err
	}
	return os.RemoveAll(work)
}

// manage gives a stopped data directory the durable configuration, the roles and an
// incarnation.
func (dd *Directory) manage(ctx context.Context) (cluster.Incarnation, error) {
	if err := dd.prepare(ctx); err != nil {
		return 0, err
	}
	return dd.assignIncarnation()
}

func (dd *Directory) prepare(ctx context.Context) error {
	if err := dd.config.Write(pgconf.BlockAll); err != nil {
		return err
	}
	if err := postmaster.SingleUser(ctx, dd.Env, RolesSQL); err != nil {
		return fmt.Errorf("create roles: %w", err)
	}
	return nil
}

func (dd *Directory) assignIncarnation() (cluster.Incarnation, error) {
	n, err := NewIncarnation()
	if err != nil {
		return 0, err
	}
	return n, dd.SaveIncarnation(dd.DataDir, n)
}

// RolesSQL creates holdfast's roles, one statement per line. The replication and rewind roles
// have no password and minimal privileges.
const RolesSQL = `DO $$BEGIN IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = 'holdfast') THEN CREATE ROLE holdfast SUPERUSER LOGIN; ELSE ALTER ROLE holdfast SUPERUSER LOGIN CONNECTION LIMIT -1; END IF; END$$;
DO $$BEGIN IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = 'holdfast_replication') THEN CREATE ROLE holdfast_replication REPLICATION LOGIN; END IF; END$$;
DO $$BEGIN IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = 'holdfast_rewind') THEN CREATE ROLE holdfast_rewind LOGIN; END IF; END$$;
DO $$BEGIN IF NOT EXISTS (SELECT FROM pg_roles WHERE rolname = 'holdfast_rescue') THEN CREATE ROLE holdfast_rescue SUPERUSER LOGIN; END IF; END$$;
GRANT EXECUTE ON FUNCTION pg_catalog.pg_ls_dir(text, boolean, boolean) TO holdfast_rewind;
GRANT EXECUTE ON FUNCTION pg_catalog.pg_stat_file(text, boolean) TO holdfast_rewind;
GRANT EXECUTE ON FUNCTION pg_catalog.pg_read_binary_file(text) TO holdfast_rewind;
GRANT EXECUTE ON FUNCTION pg_catalog.pg_read_binary_file(text, bigint, bigint, boolean) TO holdfast_rewind;
GRANT pg_read_all_stats TO holdfast_rewind;
DO $$BEGIN IF EXISTS (SELECT FROM pg_roles WHERE rolname = 'pg_checkpoint') THEN GRANT pg_checkpoint TO holdfast_rewind; END IF; END$$;
`
