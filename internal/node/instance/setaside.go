package instance

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/holdfast-db/holdfast/internal/node/instance/dircheck"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// SetAside renames a stopped data directory by appending suffix, and its tablespaces where
// their parent directory allows that. It can be repeated.
func SetAside(dataDir, suffix string) error {
	dataDir = resolveSymlinks(dataDir)
	if entries, err := os.ReadDir(dataDir); errors.Is(err, fs.ErrNotExist) || err == nil && len(entries) == 0 {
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
		if _ = os.Rename(target, to); !exists(to) {
			continue // a mount point
		}
		_ = os.Remove(link + suffix)
		if err := errors.Join(os.Symlink(to, link+suffix), os.Rename(link+suffix, link), atomicfile.SyncDir(filepath.Dir(link)), atomicfile.SyncDir(filepath.Dir(to))); err != nil {
			return err
		}
	}
	info, err := os.Stat(dataDir)
	if err != nil {
		return err
	}
	if err := os.Rename(dataDir, dataDir+suffix); err != nil {
		return explainRenameError(err)
	}
	// postgres.data may be a link to it.
	if err := errors.Join(os.Mkdir(dataDir, 0o700), os.Chown(dataDir, int(owner(info)), -1)); err != nil {
		return err
	}
	return atomicfile.SyncDir(filepath.Dir(dataDir))
}

// FindSetAside returns the directories beside dataDir whose suffix begins with prefix.
func FindSetAside(dataDir, prefix string) (found []string) {
	dataDir = resolveSymlinks(dataDir)
	entries, _ := os.ReadDir(filepath.Dir(dataDir))
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), filepath.Base(dataDir)+prefix) {
			found = append(found, filepath.Join(filepath.Dir(dataDir), e.Name()))
		}
	}
	return found
}
