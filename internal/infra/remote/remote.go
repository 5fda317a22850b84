// Package remote runs commands on servers through the system's OpenSSH client,
// so the user's ssh config, agent, jump hosts and known_hosts all apply.
package remote

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"slices"
	"strings"
	"syscall"
	"time"
	"unicode"

	"github.com/holdfast-db/holdfast/internal/sys/tailbuf"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Host is a server. Commands run on it as root, through sudo if the login is another user.
type Host struct {
	Target  string   // [user@]host, an alias from ssh config, or ssh://user@host:port
	Config  string   // ssh's -F; empty for the user's own configuration
	Options []string // ssh's -o, such as "Port=2222"; they take precedence
}

// Cmd is a program and its streams. Arguments arrive unchanged, and are visible
// in process lists: send secrets on Stdin.
type Cmd struct {
	Args           []string
	Stdin          io.Reader
	Stdout, Stderr io.Writer
	// Terminal gives the program a terminal, which also carries Ctrl-C. Stdin must be this process's terminal.
	Terminal bool
}

// Quote makes each word one word for a POSIX shell.
func Quote(words ...string) string {
	quoted := make([]string, len(words))
	for i, w := range words {
		quoted[i] = "'" + strings.ReplaceAll(w, "'", `'\''`) + "'"
	}
	return strings.Join(quoted, " ")
}

// CheckTarget refuses what cannot be an ssh destination.
func CheckTarget(target string) error {
	odd := func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("@.-_:/[]%+", r)
	}
	if target == "" || target[0] == '-' || strings.ContainsFunc(target, odd) {
		return fmt.Errorf("%q is not an ssh destination: use [user@]host, ssh://user@host:port or an alias from your ssh config", target)
	}
	return nil
}

// asRoot gives a command the same environment with and without sudo. Its marker
// separates the command's output from whatever the login scripts print.
const asRoot = `printf %s ` + marker + `; cd /
set -- env PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin LC_ALL=C "SSH_CONNECTION=$SSH_CONNECTION" "$@"
[ "$(id -u)" = 0 ] && exec "$@"
sudo -n true || exit 254
exec sudo -n "$@"`

const (
	marker     = "@holdfast-output@"
	exitNoSudo = 254
	exitSSH    = 255
)

var defaultOptions = []string{
	"BatchMode=yes", "ConnectTimeout=20", "ServerAliveInterval=10", "ServerAliveCountMax=6",
	"ClearAllForwardings=yes", "ForwardAgent=no", "RemoteCommand=none",
}

func (h Host) arguments(command []string) []string {
	args := []string{"-T"}
	if h.Config != "" {
		args = append(args, "-F", h.Config)
	}
	for _, options := range [][]string{h.Options, defaultOptions} {
		for _, o := range options {
			args = append(args, "-o", o)
		}
	}
	return append(args, "--", h.Target, "exec sh -c "+Quote(asRoot)+" sh "+Quote(command...))
}

// Exec runs c until it exits, the connection drops or ctx ends. It does not wait
// for a blocked read of c.Stdin. A failure of ssh or of the program is an *Error.
func (h Host) Exec(ctx context.Context, c Cmd) error {
	if err := CheckTarget(h.Target); err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, "ssh", h.arguments(c.Args)...)
	cmd.WaitDelay = 5 * time.Second // a ControlPersist master keeps the streams open
	stderr := tailbuf.Buffer{Limit: 4 << 10}
	cmd.Stderr = &stderr
	if c.Stderr != nil {
		cmd.Stderr = io.MultiWriter(&stderr, c.Stderr)
	}
	if c.Stdout != nil {
		cmd.Stdout = &afterMarker{w: c.Stdout}
	}
	feed, err := connectInput(cmd, c)
	if err != nil {
		return err
	}
	if err := cmd.Start(); errors.Is(err, exec.ErrNotFound) {
		return errors.New("the ssh program is missing: install the OpenSSH client (apt-get install openssh-client)")
	} else if err != nil {
		return fmt.Errorf("%s: %w", h.Target, err)
	}
	go feed()
	err = cmd.Wait()
	var exit *exec.ExitError
	switch {
	case err == nil || errors.Is(err, exec.ErrWaitDelay):
		return nil
	case ctx.Err() != nil:
		err = context.Cause(ctx)
	case errors.As(err, &exit):
		return &Error{Target: h.Target, Code: exit.ExitCode(), Stderr: strings.ReplaceAll(stderr.String(), "\r", "")}
	}
	return fmt.Errorf("%s: %w", h.Target, err)
}

// connectInput returns a function that passes c.Stdin to ssh.
func connectInput(cmd *exec.Cmd, c Cmd) (feed func(), err error) {
	if c.Terminal {
		cmd.Args = slices.Concat([]string{"ssh", "-tt", "-e", "none", "-o", "LogLevel=ERROR"}, cmd.Args[2:]) // in place of -T
		cmd.Stdin = c.Stdin
		cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) } // ssh restores the terminal
		return func() {}, nil
	}
	// Ctrl-C must reach only holdfast, which still needs ssh to clean up.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	stdin, err := cmd.StdinPipe()
	return func() {
		if c.Stdin != nil {
			_, _ = io.Copy(stdin, c.Stdin)
		}
		_ = stdin.Close()
	}, err
}

// Run runs a program and returns its standard output.
func (h Host) Run(ctx context.Context, args ...string) (string, error) {
	var out strings.Builder
	err := h.Exec(ctx, Cmd{Args: args, Stdout: &out})
	return out.String(), err
}

// Shell returns the arguments that run a script with `set -eu` and args as $1, $2, ….
func Shell(script string, args ...string) []string {
	return append([]string{"sh", "-euc", "umask 022\n" + script, "sh"}, args...)
}

// Script runs Shell(script, args...) and returns its standard output.
func (h Host) Script(ctx context.Context, script string, args ...string) (string, error) {
	return h.Run(ctx, Shell(script, args...)...)
}

// Wait returns when a booting server accepts a command. It retries until ctx
// ends, except after a wrong host key.
func (h Host) Wait(ctx context.Context) error {
	var last error
	for {
		_, err := h.Run(ctx, "true")
		var failed *Error
		switch {
		case err != nil && ctx.Err() != nil:
			return errors.Join(err, last)
		case !errors.As(err, &failed) || errors.Is(err, ErrHostKey):
			return err
		}
		last = err
		wait.Sleep(ctx, 500*time.Millisecond)
	}
}

// afterMarker drops everything up to and including the first marker.
type afterMarker struct {
	w     io.Writer
	seen  []byte
	found bool
}

func (a *afterMarker) Write(p []byte) (int, error) {
	if a.found {
		return a.w.Write(p)
	}
	a.seen = append(a.seen, p...)
	var rest []byte
	if _, rest, a.found = bytes.Cut(a.seen, []byte(marker)); len(rest) > 0 {
		if _, err := a.w.Write(rest); err != nil {
			return 0, err
		}
	}
	a.seen = a.seen[max(0, len(a.seen)-len(marker)):]
	return len(p), nil
}
