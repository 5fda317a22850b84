package forward

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/provision/clusterdir"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// maxScriptSize is the size limit of a file for psql -f, which is held in memory on its way to a member.
const maxScriptSize = 256 << 20

// bringAlong gives c what the command would find on this machine: files, the time zone, a password and a port.
func (l *line) bringAlong(ctx context.Context, env command.Env, c *clusterdir.Command) error {
	limit := int64(fileops.SmallFileLimit)
	if l.path == "psql" {
		limit = maxScriptSize
	}
	for _, flag := range l.inputFlags() {
		err := l.rewrite(flag, func(file string) (string, error) {
			data, err := fileops.ReadLimited(file, limit)
			if errors.Is(err, fileops.ErrTooLarge) && l.path == "psql" {
				return "", fmt.Errorf("%w, or give it on standard input", err)
			}
			return c.AddFile(data), err
		})
		if err != nil {
			return fmt.Errorf("%s names a file on this machine: %w", flag, err)
		}
	}
	c.Env = []string{"TZ=" + timeZone(env, c), command.ForwardedEnv + "=" + cmp.Or(l.member, command.AnyMember)}
	if password := env.Getenv("PGPASSWORD"); password != "" && strings.HasPrefix(l.path, "import") {
		c.Env = append(c.Env, "PGPASSWORD="+password)
	}
	if l.path == "psql" {
		c.Others = func(name string, contents io.Reader) error { return l.keep(env, name, contents) }
	}
	if l.path == "status" && l.has("--web") {
		return l.tunnel(ctx, c)
	}
	return nil
}

// keep saves a file that psql has written, as with \copy. A member may replace only one that the command line names.
func (l *line) keep(env command.Env, name string, contents io.Reader) error {
	flags := os.O_EXCL
	if slices.ContainsFunc(l.words, func(word string) bool { return strings.Contains(word, "'"+name+"'") }) {
		flags = os.O_TRUNC
	}
	file, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|flags, 0o600)
	if errors.Is(err, fs.ErrExist) {
		file, err = os.CreateTemp(".", name+".*")
	}
	if err != nil {
		return err
	}
	_, err = io.Copy(file, contents)
	if err := errors.Join(err, file.Close()); err != nil {
		return err
	}
	fmt.Fprintf(env.Stderr, "Saved %q on this machine.\n", filepath.Base(file.Name()))
	return nil
}

// inputFlags returns the flags whose value is a file to read. By convention, their names end in "-file".
func (l *line) inputFlags() []string {
	if l.path == "psql" {
		return l.psqlFlags("f", "--file")
	}
	flags := []string{"--notify"}
	for _, word := range l.words {
		if name, _, _ := strings.Cut(word, "="); strings.HasPrefix(name, "--") && strings.HasSuffix(name, "-file") && !slices.Contains(flags, name) {
			flags = append(flags, name)
		}
	}
	return flags
}

// psqlFlags returns the spellings of one of psql's options on this line, such as -f and -Atf.
func (l *line) psqlFlags(letter, long string) []string {
	flags, short := []string{long}, regexp.MustCompile(`^-[aAbeEHlnqsStwWxXz01]*`+letter+`$`)
	for _, word := range l.words {
		if short.MatchString(word) && !slices.Contains(flags, word) {
			flags = append(flags, word)
		}
	}
	return flags
}

// timeZone returns a value of TZ with which "--to-time 14:30" means on the member what it means here.
// The member may lack the zone, so it gets the file.
func timeZone(env command.Env, c *clusterdir.Command) string {
	name := strings.TrimPrefix(env.Getenv("TZ"), ":")
	file := cmp.Or(name, "/etc/localtime")
	if !filepath.IsAbs(file) {
		file = filepath.Join("/usr/share/zoneinfo", file)
	}
	if data, err := fileops.ReadLimited(file, fileops.SmallFileLimit); err == nil {
		return c.AddFile(data)
	}
	return cmp.Or(name, "UTC")
}

// tunnel makes the page's address on the member work on this machine too.
func (l *line) tunnel(ctx context.Context, c *clusterdir.Command) error {
	address, _ := l.take("--listen")
	address = cmp.Or(strings.Replace(address, "localhost:", "127.0.0.1:", 1), "127.0.0.1:0")
	if a, err := netip.ParseAddrPort(address); err != nil || !a.Addr().IsLoopback() {
		return fmt.Errorf("--listen %s: give a loopback address, such as 127.0.0.1:8080", address)
	}
	free, err := new(net.ListenConfig).Listen(ctx, "tcp", address)
	if err != nil {
		return fmt.Errorf("--listen: %w", err)
	}
	c.Tunnel = free.Addr().String()
	l.add("--listen", c.Tunnel)
	return free.Close()
}

// output is a file on this machine that the command writes. Its zero value is none.
type output struct {
	file  *os.File
	isNew bool
}

// openOutput opens the file first, so that a bad path stops the command before it runs.
func (l *line) openOutput(c *clusterdir.Command) (*output, error) {
	flags, mode, replaces := []string{"--html"}, fs.FileMode(0o644), true
	switch {
	case l.path == "psql":
		flags = l.psqlFlags("o", "--output")
	case l.path == "proxy issue" && !l.has("--out", "--help"):
		l.add("--out", "proxy.yaml")
		fallthrough
	case l.has("--out"):
		flags, mode, replaces = []string{"--out"}, 0o600, false
	}
	var name string
	for _, flag := range flags {
		_ = l.rewrite(flag, func(file string) (string, error) {
			name, c.Output = file, filepath.Base(file)
			return c.Output, nil
		})
	}
	if name == "" {
		return &output{}, nil
	}
	file, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
	switch {
	case !errors.Is(err, fs.ErrExist):
		return &output{file, err == nil}, err
	case !replaces:
		return nil, command.WithCode(command.ExitRefused, fmt.Errorf("%s exists: choose another file with --out", name))
	}
	file, err = os.OpenFile(name, os.O_WRONLY, 0)
	return &output{file: file}, err
}

// save changes nothing if the command failed before it wrote.
func (o *output) save(data []byte, succeeded bool) error {
	if o.file == nil || len(data) == 0 && !succeeded {
		return nil
	}
	if err := os.WriteFile(o.file.Name(), data, 0o600); err != nil {
		return err
	}
	o.isNew = false
	return nil
}

// discard removes a new file that was not saved.
func (o *output) discard() {
	if o.file != nil {
		_ = o.file.Close()
	}
	if o.isNew {
		_ = os.Remove(o.file.Name())
	}
}
