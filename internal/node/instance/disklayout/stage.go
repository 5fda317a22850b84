package disklayout

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

const (
	// stagePrefix alone names a stage that replaces the old copy. With a suffix, it names one
	// that stays beside it.
	stagePrefix = "holdfast-new"
	movingName  = "holdfast-moving" // a stage whose predecessor is gone
)

// serverFile matches what PostgreSQL puts into pg_wal or a tablespace's directory.
var serverFile = regexp.MustCompile(`^([0-9A-F]{24}(\..*)?|[0-9A-F]{8}\.history|archive_status|summaries|RECOVERY(XLOG|HISTORY)|xlogtemp\.\d+|PG_\d+_\d+)$`)

// Stage returns the directory in location that takes a clone. With a suffix that is not empty,
// the clone will not replace what the location holds.
func Stage(location, suffix string) string { return filepath.Join(location, stagePrefix+suffix) }

// Copies returns the paths in location that belong to a server whose tablespaces have
// directories that start with version, such as "PG_15_". Other major versions may share it.
func Copies(location, version string) (paths []string, err error) {
	entries, err := os.ReadDir(location)
	for _, e := range entries {
		if name := e.Name(); serverFile.MatchString(name) && (!strings.HasPrefix(name, "PG_") || strings.HasPrefix(name, version)) {
			paths = append(paths, filepath.Join(location, name))
		}
	}
	return paths, err
}

// RemoveCopies removes what Copies returns. A missing location has none.
func RemoveCopies(location, version string) error {
	paths, err := Copies(location, version)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	for _, path := range paths {
		if err := os.RemoveAll(path); err != nil {
			return err
		}
	}
	return err
}

// RemoveStages removes the stages in location to which dataDir does not link.
func RemoveStages(dataDir, location string) error {
	if slices.ContainsFunc(links(dataDir), func(link string) bool { return filepath.Dir(target(link)) == location && isStage(target(link)) }) {
		return nil
	}
	entries, err := os.ReadDir(location)
	for _, e := range entries {
		if isStage(e.Name()) || e.Name() == movingName {
			if err := os.RemoveAll(filepath.Join(location, e.Name())); err != nil {
				return err
			}
		}
	}
	return err
}

func isStage(path string) bool { return strings.HasPrefix(filepath.Base(path), stagePrefix) }

// Settle moves each stage to which dataDir links to its final place. It can be repeated after a
// crash at any point, and must finish before Postgres starts.
func Settle(dataDir, version string) error {
	for _, link := range links(dataDir) {
		stage := target(link)
		if !isStage(stage) {
			continue
		}
		location := filepath.Dir(stage)
		final, moving := location, filepath.Join(location, movingName)
		var err error
		if suffix := strings.TrimPrefix(filepath.Base(stage), stagePrefix); suffix == "" {
			err = replaceCopy(stage, moving, version)
		} else {
			final = filepath.Join(location, "holdfast"+suffix)
			err = ignoreMissing(os.Rename(stage, final))
		}
		if err = cmp.Or(err, atomicfile.SyncDir(final), atomicfile.SyncDir(location)); err != nil {
			return err
		}
		if err := relink(dataDir, link, final); err != nil {
			return err
		}
		_ = os.Remove(moving) // it is empty
	}
	return nil
}

func replaceCopy(stage, moving, version string) error {
	location := filepath.Dir(stage)
	if _, err := os.Stat(stage); err == nil {
		if err := RemoveCopies(location, version); err != nil {
			return err
		}
		if err := atomicfile.SyncDir(location); err != nil {
			return err
		}
		if err := os.Rename(stage, moving); err != nil {
			return err
		}
		if err := atomicfile.SyncDir(location); err != nil {
			return err
		}
	}
	entries, err := os.ReadDir(moving)
	for _, e := range entries {
		if to := filepath.Join(location, e.Name()); err == nil {
			err = os.RemoveAll(to)
			if err == nil {
				err = os.Rename(filepath.Join(moving, e.Name()), to)
			}
		}
	}
	return err
}

// relink replaces a link atomically.
func relink(dataDir, link, to string) error {
	temp := filepath.Join(dataDir, "holdfast.link")
	if err := ignoreMissing(os.Remove(temp)); err != nil {
		return err
	}
	if err := os.Symlink(to, temp); err != nil {
		return err
	}
	return cmp.Or(os.Rename(temp, link), atomicfile.SyncDir(filepath.Dir(link)))
}

func ignoreMissing(err error) error {
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}
