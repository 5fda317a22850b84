package pgupgrade

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

// A schema copy is a base backup that has holes in place of users' tables and indexes. Recovery
// accepts that, because the first change to a page after the start logs the whole page. Unlike a
// dump, it takes no lock on the running server and has exactly the same catalog.

// ErrSchemaChanged means that CopySchema should be tried again.
var ErrSchemaChanged = errors.New("tablespaces, sequences or catalogs keep changing while the schema is copied: try again")

// schemaCopy is one attempt.
type schemaCopy struct {
	Job
	live      string // the running server's data directory
	superuser *pgx.ConnConfig
	files     []string // relative to the data directory, like the next two
	needed    map[string]bool
	holes     []string
}

// CopySchema fills j.Old from the running primary, and recovers it. j.Old must have only the
// configuration. Tablespaces go beside it. It returns the number of files.
func (j Job) CopySchema(ctx context.Context, live string, superuser *pgx.ConnConfig) (files int, _ error) {
	s := &schemaCopy{Job: j, live: live, superuser: superuser}
	if err := inDatabase(ctx, superuser, superuser.Database, func(c *pgx.Conn) error { return s.backUp(ctx, c) }); err != nil {
		return 0, errors.Unwrap(err)
	}
	if err := j.withServer(ctx, j.Old, []string{"fsync=off", "ignore_invalid_pages=on"}, func(*pgx.ConnConfig) error { return nil }); err != nil {
		return 0, err
	}
	return len(s.files), j.AsPostgres(func() error { // recovery has left stray pages among the holes
		for _, name := range s.holes {
			if err := os.Truncate(filepath.Join(j.Old.Path, name), 0); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
		}
		return nil
	})
}

// backUp needs c to end afterwards, which drops its slot and ends a failed backup.
func (s *schemaCopy) backUp(ctx context.Context, c *pgx.Conn) error {
	start, stop := "pg_backup_start('holdfast upgrade check', true)", "pg_backup_stop(false)"
	if s.Old.Major < 15 {
		start, stop = "pg_start_backup('holdfast upgrade check', true, false)", "pg_stop_backup(false, false)"
	}
	var tablespaces []string
	if err := c.QueryRow(ctx, `SELECT ARRAY(SELECT oid::text FROM pg_tablespace)
		FROM pg_create_physical_replication_slot('upgrade_check_' || pg_backend_pid(), true, true)`).Scan(&tablespaces); err != nil {
		return fmt.Errorf("the check needs a free replication slot: %w", err)
	}
	var first, last, label string
	if err := c.QueryRow(ctx, "SELECT pg_walfile_name("+start+")").Scan(&first); err != nil {
		return err
	}
	if err := s.AsPostgres(func() error { return s.makeDirectories(".") }); err != nil {
		return err
	}
	if err := s.findNeeded(ctx, c); err != nil {
		return err
	}
	if err := s.AsPostgres(func() error { return s.copyFiles(ctx) }); err != nil {
		return err
	}
	if err := c.QueryRow(ctx, "SELECT pg_walfile_name(lsn), labelfile FROM "+stop).Scan(&last, &label); err != nil {
		return err
	}
	if err := s.findNeeded(ctx, c); err != nil {
		return err
	}
	return s.AsPostgres(func() error {
		// The replay of CREATE TABLESPACE would write to the real location.
		links, err := os.ReadDir(filepath.Join(s.live, "pg_tblspc"))
		if err != nil {
			return err
		}
		if slices.ContainsFunc(links, func(e fs.DirEntry) bool { return isNumber(e.Name()) && !slices.Contains(tablespaces, e.Name()) }) || slices.ContainsFunc(s.holes, s.isNeeded) {
			return ErrSchemaChanged
		}
		// The configuration came with links to the files of any exclusive backup. Its map names the real tablespaces.
		labelPath := filepath.Join(s.Old.Path, "backup_label")
		if err := os.RemoveAll(filepath.Join(s.Old.Path, "tablespace_map")); err != nil {
			return err
		}
		if err := os.RemoveAll(labelPath); err != nil {
			return err
		}
		if err := s.copyWAL(first, last); err != nil {
			return err
		}
		return os.WriteFile(labelPath, []byte(label), 0o600)
	})
}

func isNumber(name string) bool {
	_, err := strconv.ParseUint(name, 10, 32)
	return err == nil
}

// The server's directories, by whether a base backup has their contents.
var (
	copiedDirs = []string{"base", "global", "pg_commit_ts", "pg_logical", "pg_multixact", "pg_tblspc", "pg_twophase", "pg_xact"}
	emptyDirs  = []string{"pg_dynshmem", "pg_notify", "pg_replslot", "pg_serial", "pg_snapshots", "pg_stat", "pg_stat_tmp", "pg_subtrans", "pg_wal", "pg_wal/archive_status"}
)

// temporary matches temporary files and relations, and the relation cache.
var temporary = regexp.MustCompile(`^(pgsql_tmp|pg_internal\.init|t\d+_\d+)`)

// makeDirectories copies the tree of directories under dir, and lists its files.
func (s *schemaCopy) makeDirectories(dir string) error {
	if dir == "." {
		s.files = []string{"PG_VERSION"}
		var errs []error
		for _, name := range slices.Concat(emptyDirs, copiedDirs) {
			errs = append(errs, os.Mkdir(filepath.Join(s.Old.Path, name), 0o700))
		}
		for _, name := range copiedDirs {
			errs = append(errs, s.makeDirectories(name))
		}
		return errors.Join(errs...)
	}
	entries, err := os.ReadDir(filepath.Join(s.live, dir))
	if errors.Is(err, fs.ErrNotExist) { // dropped meanwhile
		return nil
	}
	for _, e := range entries {
		name := filepath.Join(dir, e.Name())
		switch target := filepath.Join(s.Old.Path, name); {
		case err != nil:
			return err
		case temporary.MatchString(e.Name()), filepath.Dir(dir) == "pg_tblspc" && !strings.HasPrefix(e.Name(), fmt.Sprintf("PG_%d_", s.Old.Major)):
		case e.Type() == fs.ModeSymlink && dir == "pg_tblspc":
			location := s.Old.Path + "-tablespace-" + e.Name()
			err = os.Mkdir(location, 0o700)
			if err == nil {
				err = os.Symlink(location, target)
			}
			if err == nil {
				err = s.makeDirectories(name)
			}
		case e.IsDir() || e.Type() == fs.ModeSymlink && isDir(filepath.Join(s.live, name)):
			err = os.Mkdir(target, 0o700)
			if err == nil {
				err = s.makeDirectories(name)
			}
		default:
			s.files = append(s.files, name)
		}
	}
	return err
}

func isDir(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.IsDir()
}

// neededSQL lists the catalogs, which may have been rewritten, and the sequences, which pg_dump
// reads. It leaves out the contents of large objects.
const neededSQL = `SELECT pg_relation_filepath(oid) FROM pg_class
WHERE (oid < 16384 OR relkind = 'S') AND relpersistence <> 't' AND oid NOT IN (2613, 2683) AND pg_relation_filepath(oid) IS NOT NULL`

func (s *schemaCopy) findNeeded(ctx context.Context, c *pgx.Conn) error {
	databases, err := listDatabases(ctx, c)
	if err != nil {
		return err
	}
	s.needed = map[string]bool{}
	for _, database := range databases {
		err := inDatabase(ctx, s.superuser, database, func(c *pgx.Conn) error {
			var path string
			rows, _ := c.Query(ctx, neededSQL)
			_, err := pgx.ForEachRow(rows, []any{&path}, func() error { s.needed[path] = true; return nil })
			return err
		})
		if err != nil && pgsession.SQLState(err) != undefinedDatabase {
			return err
		}
	}
	return nil
}

// relationFile matches any fork and segment of a relation in a database.
var relationFile = regexp.MustCompile(`^((?:base|pg_tblspc/\d+/[^/]+)/\d+/(\d+))(_[a-z]+)?(\.\d+)?$`)

// isNeeded reports whether pg_upgrade may read the contents of a file.
func (s *schemaCopy) isNeeded(name string) bool {
	m := relationFile.FindStringSubmatch(name)
	if m == nil || s.needed[m[1]] {
		return true
	}
	node, _ := strconv.ParseUint(m[2], 10, 32)
	return node < 16384 && node != 2613 && node != 2683 // also in template0, which cannot be asked
}

func (s *schemaCopy) copyFiles(ctx context.Context) error {
	for _, name := range s.files {
		hole := !s.isNeeded(name)
		if hole {
			s.holes = append(s.holes, name)
		}
		if err := cmp.Or(ctx.Err(), s.copyFile(name, hole)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

func (s *schemaCopy) copyFile(name string, hole bool) error {
	in, err := os.Open(filepath.Join(s.live, name))
	if err != nil {
		return err
	}
	defer func() { _ = in.Close() }()
	info, err := in.Stat()
	if err != nil {
		return err
	}
	out, err := os.OpenFile(filepath.Join(s.Old.Path, name), os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	if hole { // of the real size, or recovery would fill the file up to each page that it writes
		err = out.Truncate(info.Size())
	} else {
		_, err = io.Copy(out, in)
	}
	return errors.Join(err, out.Close())
}

// copyWAL copies the segments from first to last, and the timelines' histories.
func (s *schemaCopy) copyWAL(first, last string) error {
	entries, err := os.ReadDir(filepath.Join(s.live, "pg_wal"))
	for _, e := range entries {
		if name := e.Name(); err == nil && (len(name) == len(first) && first <= name && name <= last || strings.HasSuffix(name, ".history")) {
			err = s.copyFile(filepath.Join("pg_wal", name), false)
		}
	}
	return err
}
