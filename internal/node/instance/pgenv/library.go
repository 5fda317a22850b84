package pgenv

import (
	"cmp"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// libraryDirs are the places of $libdir relative to the installation prefix. pg_config, which
// knows, is often not installed.
var libraryDirs = []string{"lib", "lib/postgresql", "lib64", "lib64/pgsql", "lib64/postgresql"}

// FindLibrary searches as Postgres does. known is false if $libdir is unknown.
func (en *Env) FindLibrary(name, searchPath string) (found, known bool) {
	prefix := filepath.Dir(filepath.Dir(fileops.ResolveSymlinks(filepath.Join(en.BinDir, "postgres"))))
	i := slices.IndexFunc(libraryDirs, func(dir string) bool { return fileops.Exists(filepath.Join(prefix, dir, "plpgsql.so")) })
	if i < 0 {
		return false, false
	}
	candidates := []string{name}
	for dir := range strings.SplitSeq(cmp.Or(searchPath, "$libdir"), ":") {
		candidates = append(candidates, dir+"/"+name)
	}
	for _, path := range candidates {
		if path = strings.Replace(path, "$libdir", filepath.Join(prefix, libraryDirs[i]), 1); !filepath.IsAbs(path) {
			path = filepath.Join(en.DataDir, path)
		}
		for _, suffix := range []string{"", ".so"} {
			if info, err := os.Stat(path + suffix); err == nil && !info.IsDir() {
				return true, true
			}
		}
	}
	return false, true
}
