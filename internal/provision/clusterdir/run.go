package clusterdir

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"path"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
)

// Command is one run of holdfast on a member. Its arguments and files wait in a private directory
// in the member's memory, so they appear neither in ssh's arguments nor in the log of sudo.
type Command struct {
	Args, Env      []string
	Stdin          io.Reader
	Stdout, Stderr io.Writer
	Terminal       bool   // the streams are a terminal
	Tunnel         string // a loopback address that leads from this machine to the same one on the member

	// Output names a file that the command writes in its working directory. Run returns its contents.
	Output string
	// Others, if set, gets each further file that the command leaves there.
	Others func(name string, contents io.Reader) error

	dir   string
	files [][]byte
}

// NewCommand returns a command without arguments.
func NewCommand() *Command { return &Command{dir: "/run/holdfast-command-" + rand.Text()} }

// AddFile returns the path under which the command can read data.
func (c *Command) AddFile(data []byte) string {
	c.files = append(c.files, data)
	return fmt.Sprintf("%s/in-%d", c.dir, len(c.files)-1)
}

const (
	// Programs that run as Postgres's user must be able to enter the working directory.
	stageScript = `mkdir -m 711 "$1" "$1/out"; tar -x -C "$1" --no-same-owner`

	// runScript waits for the command after a signal, and cleans up also when the connection has dropped.
	runScript = `dir=$1
trap : INT HUP TERM
trap 'cd /; rm -f "$dir"/in-* "$dir/run" "$dir/pid"; rmdir "$dir/out" "$dir" 2>/dev/null || true' EXIT
cd "$dir/out"
sh ../run`

	interruptScript = `rm -f "$1/run"; [ ! -s "$1/pid" ] || kill -INT "$(cat "$1/pid")"`
	othersScript    = `[ -d "$1/out" ] || exit 0; cd "$1/out"; find . -maxdepth 1 -type f ! -name "$2" -print0 | tar -c --null -T -`
	collectScript   = `trap 'rm -rf "$1"' EXIT; [ ! -f "$1/out/$2" ] || cat "$1/out/$2"`
)

var errBroken = errors.New("broke")

// cleanupTime bounds what happens after an interruption.
const cleanupTime = 30 * time.Second

// Run runs c once, and never on another member. A command that fails returns a *remote.Error with its exit code.
func (m Member) Run(ctx context.Context, c *Command) (output []byte, err error) {
	files, err := c.archive(m)
	if err != nil {
		return nil, err
	}
	lasting := context.WithoutCancel(ctx)
	if err := m.SSH.Exec(lasting, remote.Cmd{Args: remote.Shell(stageScript, c.dir), Stdin: files}); err != nil {
		return nil, fmt.Errorf("nothing was done: %s", err.Error()) // not the command's exit code
	}
	err = ctx.Err()
	if err == nil {
		err = m.execute(ctx, c)
	}
	if c.Others != nil && ctx.Err() == nil && !errors.Is(err, errBroken) {
		if lost := m.fetchOthers(ctx, c); lost != nil {
			return nil, fmt.Errorf("the command has run, but its files are still in %s/out on %s: %s", c.dir, m.Name, lost.Error())
		}
	}
	if c.Output == "" && c.Others == nil && ctx.Err() == nil {
		return nil, err
	}
	collecting, cancel := context.WithTimeout(lasting, cleanupTime)
	defer cancel()
	text, lost := m.SSH.Script(collecting, collectScript, c.dir, c.Output)
	if err == nil && lost != nil && c.Output != "" {
		err = fmt.Errorf("the command has run, but %s cannot be fetched: %s", c.Output, lost.Error())
	}
	return []byte(text), err
}

func (m Member) fetchOthers(ctx context.Context, c *Command) error {
	r, w := io.Pipe()
	defer r.Close() //nolint:errcheck // a pipe
	go func() {
		w.CloseWithError(m.SSH.Exec(ctx, remote.Cmd{Args: remote.Shell(othersScript, c.dir, c.Output), Stdout: w}))
	}()
	for files := tar.NewReader(r); ; {
		h, err := files.Next()
		if errors.Is(err, io.EOF) {
			_, err = io.Copy(io.Discard, r)
			return err
		} else if err != nil {
			return err
		}
		if err := c.Others(path.Base(h.Name), files); err != nil {
			return err
		}
	}
}

// execute passes an interruption on, and lets the command finish its own cleanup.
func (m Member) execute(ctx context.Context, c *Command) error {
	running, abandon := context.WithCancel(context.WithoutCancel(ctx))
	defer abandon()
	defer context.AfterFunc(ctx, func() {
		time.AfterFunc(cleanupTime, abandon)
		_, _ = m.SSH.Script(running, interruptScript, c.dir)
	})()
	host := m.SSH
	if c.Tunnel != "" {
		host.Options = []string{"ClearAllForwardings=no", "ExitOnForwardFailure=yes", "LocalForward=" + c.Tunnel + " " + c.Tunnel}
	}
	err := host.Exec(running, remote.Cmd{Args: remote.Shell(runScript, c.dir), Stdin: c.Stdin, Stdout: c.Stdout, Stderr: c.Stderr, Terminal: c.Terminal})
	if failed, ok := errors.AsType[*remote.Error](err); ok && failed.Unwrap() != nil {
		return fmt.Errorf("the connection to %s %w, so the command may or may not have taken effect. Check `holdfast status` before you repeat it", m.Name, errBroken)
	}
	return err
}

func (c *Command) archive(m Member) (*bytes.Buffer, error) {
	line := slices.Concat([]string{"env", "HOLDFAST_CONFIG=" + m.Config, "LC_ALL=C.UTF-8"}, c.Env, []string{"holdfast"}, c.Args)
	contents := map[string][]byte{"run": []byte("echo $$ >../pid\nexec " + remote.Quote(line...) + "\n")}
	for i, data := range c.files {
		contents[fmt.Sprint("in-", i)] = data
	}
	var files bytes.Buffer
	w := tar.NewWriter(&files)
	for name, data := range contents {
		if err := w.WriteHeader(&tar.Header{Name: name, Mode: 0o600, Size: int64(len(data))}); err != nil {
			return nil, err
		}
		if _, err := w.Write(data); err != nil {
			return nil, err
		}
	}
	return &files, w.Close()
}
