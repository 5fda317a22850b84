// Package localpg runs PostgreSQL's programs on a restored data directory, never
// as root and never with the caller's environment.
package localpg

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/sys/childproc"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
	"github.com/holdfast-db/holdfast/internal/sys/tailbuf"
)

// Install is a set of server programs and the user who runs them.
type Install struct {
	BinDir string
	User   string

	major      int
	credential *syscall.Credential // nil unless this process is root
}

// Find locates a major version, in binDir if that is set; major 0 accepts any.
// Root runs the programs as osUser, by default postgres.
func Find(ctx context.Context, binDir string, major int, osUser string) (Install, error) {
	in, err := forUser(cmp.Or(osUser, "postgres"))
	if err != nil {
		return in, err
	}
	candidates := []string{binDir}
	if binDir == "" {
		candidates = postgres.BinDirs(major)
		if program, err := exec.LookPath("postgres"); err == nil {
			candidates = append(candidates, filepath.Dir(program))
		}
	}
	for _, dir := range candidates {
		if in.BinDir, err = filepath.Abs(dir); err != nil {
			return in, err
		}
		var found int
		version, err := Output(in.Command(ctx, "/", "postgres", "--version"))
		_, _ = fmt.Sscanf(version, "postgres (PostgreSQL) %d", &found)
		switch {
		case err == nil && (found == major || major == 0):
			in.major = found
			return in, nil
		case binDir != "" && err != nil:
			return in, fmt.Errorf("user %s cannot run PostgreSQL in %s: %w", in.User, binDir, err)
		case binDir != "":
			return in, fmt.Errorf("the backup needs PostgreSQL %d, but %s has version %d", major, binDir, found)
		}
	}
	return in, fmt.Errorf("the backup needs PostgreSQL %[1]d: install it (apt-get install postgresql-%[1]d), or name its programs' directory with --pg-bin", major)
}

func forUser(name string) (Install, error) {
	if uid := os.Geteuid(); uid != 0 {
		in := Install{User: strconv.Itoa(uid)}
		if u, err := user.LookupId(in.User); err == nil {
			in.User = u.Username
		}
		return in, nil
	}
	u, err := user.Lookup(name)
	if err != nil || u.Uid == "0" {
		return Install{}, fmt.Errorf("PostgreSQL cannot run as %q: name an existing unprivileged user with --user", name)
	}
	c := &syscall.Credential{}
	_, err = fmt.Sscan(u.Uid+" "+u.Gid, &c.Uid, &c.Gid)
	groups, _ := u.GroupIds() // Debian's postgres reads its TLS key through ssl-cert
	for _, group := range groups {
		if gid, err := strconv.ParseUint(group, 10, 32); err == nil {
			c.Groups = append(c.Groups, uint32(gid))
		}
	}
	return Install{User: name, credential: c}, err
}

// Chown gives a file to the user.
func (in Install) Chown(root *os.Root, name string) error {
	if in.credential == nil {
		return nil
	}
	return root.Lchown(name, int(in.credential.Uid), int(in.credential.Gid))
}

// ChownFile is Chown for an open file.
func (in Install) ChownFile(f *os.File) error {
	if in.credential == nil {
		return nil
	}
	return f.Chown(int(in.credential.Uid), int(in.credential.Gid))
}

// CanWrite reports whether the user can reach dir and write to it.
func (in Install) CanWrite(ctx context.Context, dir string) bool {
	return runCommand(in.Command(ctx, "/", "/bin/sh", "-c", `test -w "$0"`, dir)) == nil
}

// CanRead reports whether the user can read a file, whose name may be relative to dir.
func (in Install) CanRead(ctx context.Context, dir, file string) bool {
	return runCommand(in.Command(ctx, dir, "/bin/sh", "-c", `test -r "$0"`, file)) == nil
}

// Major returns the major version.
func (in Install) Major() int { return in.major }

// Command prepares a program of BinDir, or one with an absolute path, to run in
// dir. It gets SIGQUIT, PostgreSQL's immediate shutdown, when ctx ends.
func (in Install) Command(ctx context.Context, dir, program string, args ...string) *exec.Cmd {
	if !filepath.IsAbs(program) {
		program = filepath.Join(in.BinDir, program)
	}
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir, cmd.Env = dir, []string{"LC_ALL=C", "PATH=/usr/bin:/bin"}
	cmd.SysProcAttr = childproc.DieWithParent(&syscall.SysProcAttr{Credential: in.credential, Setpgid: true}, syscall.SIGQUIT)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGQUIT) }
	cmd.WaitDelay = 10 * time.Second
	return cmd
}

func runCommand(cmd *exec.Cmd) error { return childproc.Run(cmd, priority.Start) }

// Output runs cmd and returns the end of its output, which an error also quotes.
func Output(cmd *exec.Cmd) (string, error) {
	out := tailbuf.Buffer{Limit: keptOutput}
	cmd.Stdout, cmd.Stderr = &out, &out
	if err := runCommand(cmd); err != nil {
		return out.Raw(), fmt.Errorf("%s: %w%s", filepath.Base(cmd.Path), err, Excerpt(out.String()))
	}
	return out.Raw(), nil
}

// Excerpt returns the last lines of a log, each indented on a new line.
func Excerpt(log string) string {
	lines := strings.Split(strings.TrimSpace(log), "\n")
	return strings.TrimRight("\n  "+strings.Join(lines[max(0, len(lines)-10):], "\n  "), "\n ")
}

// keptOutput is how many bytes of a program's output are kept.
const keptOutput = 16 << 10
