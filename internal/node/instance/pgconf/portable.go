package pgconf

import (
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
)

// confInclude is a directive in a configuration file.
type confInclude struct{ file, directive, value string }

// InDataDir returns a path relative to the data directory, if it is inside.
func InDataDir(en *pgenv.Env, path string) (name string, inside bool) {
	name, err := filepath.Rel(en.DataDir, path)
	return name, err == nil && filepath.IsLocal(name)
}

// CheckPortable refuses configuration that does not reach a clone. PostgreSQL copies only the data
// directory, and skips symbolic links in it.
func CheckPortable(en *pgenv.Env, c *Parsed) error {
	const advice = "copy it into the data directory and include it by a relative path, or use include_if_exists for a file that each host provides"
	required := map[string]bool{}
	for path := range c.Texts {
		required[path] = true
	}
	for _, x := range c.includes {
		path := filepath.Join(filepath.Dir(x.file), x.value)
		_, fromInside := InDataDir(en, x.file)
		_, inside := InDataDir(en, path)
		required[path] = x.directive != "include_if_exists"
		if required[path] && fromInside && (!inside || filepath.IsAbs(x.value)) {
			return fmt.Errorf("%s includes %s, which clones and backups do not get, so a new standby would not start: %s", x.file, x.value, advice)
		}
	}
	for _, path := range slices.Sorted(maps.Keys(required)) {
		if name, inside := InDataDir(en, path); required[path] && inside && throughLink(en.DataDir, name) {
			return fmt.Errorf("%s is reached through a symbolic link, which clones and backups skip, so a new standby would lack it: replace the link with a copy", path)
		}
	}
	return nil
}

// throughLink reports whether the file name in dir exists and is reached through a symbolic link below dir.
func throughLink(dir, name string) bool {
	for part := name; part != "."; part = filepath.Dir(part) {
		if info, err := os.Lstat(filepath.Join(dir, part)); err == nil && info.Mode()&fs.ModeSymlink != 0 {
			_, err := os.Stat(filepath.Join(dir, name))
			return err == nil
		}
	}
	return false
}
