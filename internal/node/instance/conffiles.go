package instance

import (
	"crypto/sha256"
	"fmt"
	"hash"
	"maps"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// confFiles is the result of reading postgresql.conf, its includes and postgresql.auto.conf. It
// does not validate them.
type confFiles struct {
	values map[string]string // the last assignment of each setting
	digest hash.Hash         // changes when a file does

	skip     string            // a directory whose files are ignored
	settings map[string]string // if not nil, stands in for holdfast.conf
	budget   int               // files left to read, which ends include cycles
}

// readConfFiles reads the data directory's configuration, without the files on tmpfs. Settings that
// are not nil replace holdfast.conf, as at the next start of the agent.
func (en *env) readConfFiles(settings map[string]string) *confFiles {
	c := &confFiles{values: map[string]string{}, digest: sha256.New(), skip: en.cfg.RunDir, settings: settings, budget: 200}
	_ = en.user.as(func() error {
		c.read(filepath.Join(en.cfg.DataDir, "postgresql.conf"))
		c.read(filepath.Join(en.cfg.DataDir, "postgresql.auto.conf"))
		return nil
	})
	return c
}

func (c *confFiles) read(path string) {
	if c.budget--; c.budget < 0 || filepath.Dir(path) == c.skip {
		return
	}
	if c.settings != nil && filepath.Base(path) == durableName {
		maps.Copy(c.values, c.settings)
		return
	}
	var text []byte
	info, err := os.Stat(path)
	if err == nil && info.Mode().IsRegular() {
		text, err = os.ReadFile(path)
	}
	_, _ = fmt.Fprintf(c.digest, "%s %v %s", path, err, text)
	resolve := func(name string) string {
		if filepath.IsAbs(name) {
			return name
		}
		return filepath.Join(filepath.Dir(path), name)
	}
	for line := range strings.Lines(string(text)) {
		switch name, value := parseSetting(line); name {
		case "":
		case "include", "include_if_exists":
			c.read(resolve(value))
		case "include_dir":
			c.readDir(resolve(value))
		default:
			c.values[name] = value
		}
	}
}

func (c *confFiles) readDir(dir string) {
	entries, err := os.ReadDir(dir)
	_, _ = fmt.Fprint(c.digest, err)
	for _, e := range entries {
		if strings.HasSuffix(e.Name(), ".conf") && !strings.HasPrefix(e.Name(), ".") {
			c.read(filepath.Join(dir, e.Name()))
		}
	}
}

// integer returns a setting that has no unit, or fallback if it is unset or malformed.
func (c *confFiles) integer(name string, fallback int) int {
	text := strings.TrimSpace(c.values[name])
	if n, err := strconv.ParseInt(text, 0, 32); err == nil {
		return int(n)
	}
	if f, err := strconv.ParseFloat(text, 64); err == nil {
		return int(f)
	}
	return fallback
}
