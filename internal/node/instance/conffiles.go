package instance

import (
	"crypto/sha256"
	"fmt"
	"hash"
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
	merged strings.Builder   // all lines, with the includes resolved

	texts    map[string][]byte // by path; nil for a file that cannot be read
	includes []confInclude
	stamps   fileStamps // of all that was read

	skip   string    // a directory whose files are ignored
	next   *pgConfig // if not nil, what the agent would write before a start
	budget int       // files left to read, which ends include cycles
}

func newConfFiles(en *env, next *pgConfig) *confFiles {
	return &confFiles{values: map[string]string{}, digest: sha256.New(), skip: en.cfg.RunDir, next: next, budget: 200, texts: map[string][]byte{}, stamps: newFileStamps()}
}

// readConfFiles reads the data directory's configuration, without the files on tmpfs. If next is not
// nil, the result is that of a managed start with next.
func readConfFiles(en *env, next *pgConfig) *confFiles {
	c := newConfFiles(en, next)
	durable := ""
	if next != nil {
		durable = next.durableText(ssnBlockAll)
	}
	c.stamps.noteError(en.user.as(func() error {
		c.read(filepath.Join(en.cfg.DataDir, "postgresql.conf"))
		c.parse(filepath.Join(en.cfg.DataDir, durableName), durable)
		c.read(filepath.Join(en.cfg.DataDir, autoConfName))
		return nil
	}))
	return c
}

const autoConfName = "postgresql.auto.conf"

// nextStart reads the configuration that a start would have with own, which includes the
// cluster-wide settings.
func nextStart(en *env, own Own) *confFiles { return readConfFiles(en, newPGConfig(en, own)) }

func (c *confFiles) read(path string) {
	if c.budget--; c.budget < 0 || filepath.Dir(path) == c.skip {
		return
	}
	var text []byte
	info, err := c.stamps.stat(path)
	if err == nil && info.Mode().IsRegular() {
		text, err = os.ReadFile(path)
		c.stamps.noteError(err)
	}
	_, _ = fmt.Fprintf(c.digest, "%s %v %s", path, err, text)
	c.texts[filepath.Clean(path)] = text
	if c.next != nil && filepath.Base(path) == durableName {
		return
	}
	c.parse(path, string(text))
}

func (c *confFiles) parse(path, text string) {
	_, _ = fmt.Fprint(c.digest, text)
	cleaned := c.next != nil && filepath.Base(path) == autoConfName
	resolve := func(name string) string {
		if filepath.IsAbs(name) {
			return name
		}
		return filepath.Join(filepath.Dir(path), name)
	}
	for line := range strings.Lines(text) {
		switch name, value := parseSetting(line); name {
		case "":
		case "include", "include_if_exists":
			c.includes = append(c.includes, confInclude{path, name, value})
			c.read(resolve(value))
		case "include_dir":
			c.includes = append(c.includes, confInclude{path, name, value})
			c.readDir(resolve(value))
		default:
			if !cleaned || !c.next.conflicts(name, value) {
				c.values[name] = value
				c.merged.WriteString(strings.TrimSuffix(line, "\n") + "\n")
			}
		}
	}
}

func (c *confFiles) readDir(dir string) {
	_, _ = c.stamps.stat(dir) // ReadDir has the same error
	entries, err := os.ReadDir(dir)
	c.stamps.noteError(err)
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

// path returns the absolute path in a setting, or "" if it is unset.
func (c *confFiles) path(name, dataDir string) string {
	path := c.values[name]
	if path == "" || filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(dataDir, path)
}
