package localfile

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// Unsealed describes one database after Unseal.
type Unsealed struct {
	Path      string `json:"path"`
	WasSealed bool   `json:"was_sealed"`
}

// Unseal makes a database, or each one in a directory, writable. It refuses a sealed file of a running host.
func Unseal(path string) (files []Unsealed, err error) {
	resolved, err := layout.Resolve(path)
	if err != nil {
		return nil, err
	}
	paths := []string{resolved}
	if root := layout.RootOf(resolved); root != "" {
		paths = nil
		for _, name := range layout.DatabasesIn(root) {
			paths = append(paths, filepath.Join(root, name))
		}
	}
	if len(paths) == 0 || !fileops.MayExist(paths[0]) {
		return nil, errkind.Invalid("there is no database at %s: check the path", path)
	}
	for _, path := range paths {
		if err := requireStopped(path); err != nil {
			return nil, err
		}
	}
	if layout.RootOf(resolved) != "" && layout.IsDatabase(resolved) { // an earlier release could not write to the catalog
		if _, err := unsealFile(resolved); err != nil {
			return nil, err
		}
	}
	for _, path := range paths {
		wasSealed, err := unsealFile(path)
		if err != nil {
			return files, err
		}
		files = append(files, Unsealed{path, wasSealed})
	}
	return files, nil
}

// requireStopped refuses a sealed file that a process manages, by itself or as a part of a directory.
func requireStopped(path string) error {
	if content, err := dbfile.ReadContent(path); err != nil || content != dbfile.Sealed {
		return explainAccess(err)
	}
	owners := []string{path}
	for root := path; root != "/"; {
		root = filepath.Dir(root)
		name, _ := filepath.Rel(root, path)
		if fileops.MayExist(layout.CatalogOf(root)+layout.StateSuffix) && fileops.MayExist(layout.MemberState(root, name)+layout.StateSuffix) {
			owners = append(owners, layout.CatalogOf(root))
		}
	}
	for _, owner := range owners {
		managed, err := statedir.IsManaged(owner)
		if err != nil {
			return explainAccess(err)
		}
		if managed {
			return errkind.Refuse("%s is sealed because this host is not the primary, and holdfast is running: write on the primary, promote this host, or stop holdfast first", path)
		}
	}
	return nil
}

func explainAccess(err error) error {
	if errors.Is(err, fs.ErrPermission) {
		return errkind.Invalid("%w: run as the user that owns the database", err)
	}
	return err
}

// unsealFile needs no state. The host notices any later write: it trusts only a file that is still sealed.
func unsealFile(path string) (wasSealed bool, err error) {
	switch content, err := dbfile.ReadContent(path); {
	case err != nil:
		return false, explainAccess(err)
	case content == dbfile.Unknown:
		return false, fmt.Errorf("%s is %w, or is encrypted: check the path", path, dbfile.ErrNotDatabase)
	case content != dbfile.Sealed:
		return false, nil
	}
	l, err := dbfile.OpenWriteLock(path)
	if err != nil {
		return false, explainAccess(err)
	}
	defer l.Close()
	if err := l.Acquire(lockPatience); err != nil {
		return false, explainAccess(err)
	}
	return true, l.Unseal()
}
