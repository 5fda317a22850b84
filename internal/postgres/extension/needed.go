package extension

import (
	"context"
	"debug/elf"
	"path/filepath"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
)

// systemDirs are the usual places of the dynamic loader.
var systemDirs = []string{"/usr/lib/x86_64-linux-gnu", "/usr/lib/aarch64-linux-gnu", "/usr/lib64", "/usr/lib", "/usr/local/lib"}

// loadFailure says why a library does not load for lack of another one, or returns "". The loader
// knows more places than findsNeeded, so Postgres has the last word.
func (h host) loadFailure(ctx context.Context, c *pgx.Conn, library string) (string, error) {
	if findsNeeded(h.find(library), map[string]bool{}) {
		return "", nil
	}
	err := load(ctx, c, library)
	if why := LoadError(err); why != "" {
		return why, nil
	}
	return "", err
}

// findsNeeded reports whether all that a library depends on is in its own or the usual directories.
// A file that cannot be read counts as complete.
func findsNeeded(path string, seen map[string]bool) bool {
	library, err := elf.Open(path)
	if err != nil {
		return true
	}
	needed, _ := library.ImportedLibraries()
	runPath, _ := library.DynString(elf.DT_RUNPATH)
	rPath, _ := library.DynString(elf.DT_RPATH)
	_ = library.Close()
	own := strings.ReplaceAll(strings.Join(append(runPath, rPath...), ":"), "$ORIGIN", filepath.Dir(path))
	dirs := append(filepath.SplitList(own), systemDirs...)
	for _, name := range needed {
		if seen[name] {
			continue
		}
		seen[name] = true
		i := slices.IndexFunc(dirs, func(dir string) bool { return isFile(filepath.Join(dir, name)) })
		if i < 0 || !findsNeeded(filepath.Join(dirs[i], name), seen) {
			return false
		}
	}
	return true
}
