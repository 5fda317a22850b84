package staging

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"

	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// ElectRestored makes the next Recover install the complete copy, if there is one.
func (sa *Area) ElectRestored() error {
	r := sa.Restored()
	if r == nil {
		return nil
	}
	return sa.savePending(r.Incarnation)
}

// swapRestored installs the copy with the data directory's present configuration.
func (sa *Area) swapRestored() error {
	sa.Log.Info("installing the restored data directory")
	for _, dir := range []string{sa.RestoredDir(), sa.DataDir} {
		if err := StopServersIn(dir); err != nil {
			return err
		}
	}
	if sa.data.HasDataDir() { // otherwise a swap by two renames has done so
		if err := sa.carryFiles(); err != nil {
			return fmt.Errorf("give the restored copy the present configuration: %w", err)
		}
	}
	if err := sa.swap(sa.RestoredDir()); err != nil {
		return err
	}
	return sa.ForgetRestored()
}

// stateFile matches the files at the top of a data directory that describe its data or its server.
var stateFile = regexp.MustCompile(`^(PG_VERSION|pg_wal|postmaster\..*|backup_.*|tablespace_map.*|.*\.signal|current_logfiles|holdfast.*)$`)

// carryFiles gives the copy the data directory's configuration files, and the other files and
// links that users have put at its top, such as certificates.
func (sa *Area) carryFiles() error {
	top, err := os.ReadDir(sa.DataDir)
	if err != nil {
		return err
	}
	var names []string // those at the top come first, because the others may be reached through a link
	for _, e := range top {
		if !e.IsDir() && !stateFile.MatchString(e.Name()) {
			names = append(names, e.Name())
		}
	}
	if err := sa.carryAll(append(names, configFiles(sa.Env)...)); err != nil {
		return err
	}
	return sa.carryAll(configFiles(sa.Sibling(sa.RestoredDir(), sa.BinDir, sa.Major))) // an included directory may have had more files then
}

// configFiles returns the names of the configuration files inside a data directory.
func configFiles(en *pgenv.Env) (names []string) {
	for path := range pgconf.Read(en, nil).Texts {
		if name, inside := pgconf.InDataDir(en, path); inside {
			names = append(names, name)
		}
	}
	return names
}

func (sa *Area) carryAll(names []string) error {
	return sa.User.As(func() error {
		for _, name := range names {
			if err := sa.carry(name); err != nil {
				return err
			}
		}
		return nil
	})
}

// carry makes a file of the copy that of the data directory, or removes it if that has none.
func (sa *Area) carry(name string) error {
	from, to := filepath.Join(sa.DataDir, name), filepath.Join(sa.RestoredDir(), name)
	source, err := os.Lstat(from)
	if errors.Is(err, fs.ErrNotExist) {
		return fileops.Remove(to)
	} else if err != nil {
		return err
	}
	target, err := os.Lstat(to)
	if err == nil && os.SameFile(source, target) {
		return nil
	}
	if err := os.RemoveAll(to); err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(to), 0o700); err != nil {
		return err
	}
	if os.Link(from, to) != nil { // as for a file of another user
		if err := fileops.Copy(from, to); err != nil {
			sa.Log.Warn("cannot keep a file of the data directory", "file", name, "error", err)
		}
	}
	return atomicfile.SyncDir(filepath.Dir(to))
}
