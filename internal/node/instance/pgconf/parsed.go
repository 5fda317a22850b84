package pgconf

import (
	"crypto/sha256"
	"fmt"
	"hash"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
)

// Parsed is the result of reading postgresql.conf, its includes and postgresql.auto.conf. It
// does not validate them.
type Parsed struct {
	Values map[string]string // the last assignment of each setting
	Digest hash.Hash         // changes when a file does
	Merged strings.Builder   // all lines, with the includes resolved

	Texts    map[string][]byte // by path; nil for a file that cannot be read
	includes []confInclude
	stamps   fileStamps // of all that was read

	major  int
	skip   string  // a directory whose files are ignored
	next   *Config // if not nil, what the agent would write before a start
	budget int     // files left to read, which ends include cycles
}

func newConfFiles(en *pgenv.Env, next *Config) *Parsed {
	return &Parsed{Values: map[string]string{}, Digest: sha256.New(), major: en.Major, skip: en.RunDir, next: next, budget: 200, Texts: map[string][]byte{}, stamps: newFileStamps()}
}

// Read reads the data directory's configuration, without the files on tmpfs. If next is not
// nil, the result is that of a managed start with next.
func Read(en *pgenv.Env, next *Config) *Parsed {
	c := newConfFiles(en, next)
	durable := ""
	if next != nil {
		durable = next.durableText(BlockAll)
	}
	c.stamps.noteError(en.User.As(func() error {
		c.read(filepath.Join(en.DataDir, "postgresql.conf"))
		c.parse(filepath.Join(en.DataDir, DurableName), durable)
		c.read(filepath.Join(en.DataDir, autoConfName))
		return nil
	}))
	return c
}

const autoConfName = "postgresql.auto.conf"

// NextStart reads the configuration that a start would have with own, which includes the
// cluster-wide settings.
func NextStart(en *pgenv.Env, own Own) *Parsed { return Read(en, New(en, own)) }

func (c *Parsed) read(path string) {
	c.budget--
	if c.budget < 0 || filepath.Dir(path) == c.skip {
		return
	}
	var text []byte
	info, err := c.stamps.stat(path)
	if err == nil && info.Mode().IsRegular() {
		text, err = os.ReadFile(path)
		c.stamps.noteError(err)
	}
	_, _ = fmt.Fprintf(c.Digest, "%s %v %s", path, err, text)
	c.Texts[filepath.Clean(path)] = text
	if c.next != nil && filepath.Base(path) == DurableName {
		return
	}
	c.parse(path, string(text))
}

func (c *Parsed) parse(path, text string) {
	_, _ = fmt.Fprint(c.Digest, text)
	cleaned := c.next != nil && filepath.Base(path) == autoConfName
	resolve := func(name string) string {
		if filepath.IsAbs(name) {
			return name
		}
		return filepath.Join(filepath.Dir(path), name)
	}
	for line := range strings.Lines(text) {
		switch name, value := ParseSetting(line); name {
		case "":
		case "include", "include_if_exists":
			c.includes = append(c.includes, confInclude{path, name, value})
			c.read(resolve(value))
		case "include_dir":
			c.includes = append(c.includes, confInclude{path, name, value})
			c.readDir(resolve(value))
		default:
			if !cleaned || !c.next.Conflicts(name, value) {
				c.Values[name] = value
				c.Merged.WriteString(strings.TrimSuffix(line, "\n") + "\n")
			}
		}
	}
}

func (c *Parsed) readDir(dir string) {
	_, _ = c.stamps.stat(dir) // ReadDir has the same error
	entries, err := os.ReadDir(dir)
	c.stamps.noteError(err)
	_, _ = fmt.Fprint(c.Digest, err)
	for _, e := range entries {
		if strings.HasSuffix(e.Name(), ".conf") && !strings.HasPrefix(e.Name(), ".") {
			c.read(filepath.Join(dir, e.Name()))
		}
	}
}

// Integer returns a setting that has no unit, or fallback if it is unset or malformed.
func (c *Parsed) Integer(name string, fallback int) int {
	text := strings.TrimSpace(c.Values[name])
	if n, err := strconv.ParseInt(text, 0, 32); err == nil {
		return int(n)
	}
	if f, err := strconv.ParseFloat(text, 64); err == nil {
		return int(f)
	}
	return fallback
}

// Path returns the absolute path in a setting, or "" if it is unset.
func (c *Parsed) Path(name, dataDir string) string {
	path := c.Values[name]
	if path == "" || filepath.IsAbs(path) {
		return path
	}
	return filepath.Join(dataDir, path)
}
