package datadir

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/node/instance/dircheck"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// SetAside renames a stopped data directory by appending suffix, and its tablespaces where
// their parent directory allows that. It can be repeated.
func SetAside(dataDir, suffix string) error {
	dataDir = fileops.ResolveDanglingSymlinks(dataDir)
	if entries, err := os.ReadDir(dataDir); errors.Is(err, fs.ErrNotExist) && fileops.Exists(dataDir+suffix) {
		return replaceMoved(dataDir, suffix)
	} else if errors.Is(err, fs.ErrNotExist) || err == nil && len(entries) == 0 {
		return nil
	}
	for _, link := range dircheck.Tablespaces(dataDir) {
		target, err := os.Readlink(link)
		if err != nil {
			return err
		}
		if strings.HasSuffix(target, suffix) {
			continue
		}
		// The name must not match the clones' tablespaces, of which unused ones are removed.
		to := filepath.Join(filepath.Dir(target), "tablespace-"+filepath.Base(link)+suffix)
		_ = os.Rename(target, to)
		if !fileops.Exists(to) {
			continue // a mount point
		}
		_ = os.Remove(link + suffix)
		if err := os.Symlink(to, link+suffix); err != nil {
			return err
		}
		if err := os.Rename(link+suffix, link); err != nil {
			return err
		}
		if err := atomicfile.SyncDir(filepath.Dir(link)); err != nil {
			return err
		}
		if err := atomicfile.SyncDir(filepath.Dir(to)); err != nil {
			return err
		}
	}
	if err := os.Rename(dataDir, dataDir+suffix); err != nil {
		return ExplainRenameError(err)
	}
	return replaceMoved(dataDir, suffix)
}

// replaceMoved creates an empty data directory, because postgres.data may be a link to it.
func replaceMoved(dataDir, suffix string) error {
	info, err := os.Stat(dataDir + suffix)
	if err != nil {
		return err
	}
	if err := os.Mkdir(dataDir, 0o700); err != nil {
		return err
	}
	if err := os.Chown(dataDir, int(fileops.Owner(info)), -1); err != nil {
		return err
	}
	return atomicfile.SyncDir(filepath.Dir(dataDir))
}

// FindSetAside returns the directories beside dataDir whose suffix begins with prefix.
func FindSetAside(dataDir, prefix string) (found []string) {
	dataDir = fileops.ResolveSymlinks(dataDir)
	entries, _ := os.ReadDir(filepath.Dir(dataDir))
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), filepath.Base(dataDir)+prefix) {
			found = append(found, filepath.Join(filepath.Dir(dataDir), e.Name()))
		}
	}
	return found
}

// ExplainRenameError explains why a data directory cannot be renamed.
func ExplainRenameError(err error) error {
	if errors.Is(err, unix.EBUSY) || errors.Is(err, unix.EXDEV) {
		return fmt.Errorf("%w: the data directory is a mount point; set postgres.data to a subdirectory so that a clone can replace it", err)
	}
	return err
}

// SetAsideSuffix follows the name of a data directory that was set aside, and precedes the time.
const SetAsideSuffix = ".set-aside-"
