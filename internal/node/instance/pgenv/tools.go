package pgenv

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/childproc"
	"github.com/holdfast-db/holdfast/internal/sys/priority"
)

// Command prepares a PostgreSQL tool to run as the Postgres user. The tool dies with the
// agent.
func (en *Env) Command(ctx context.Context, name string, args ...string) *exec.Cmd {
	c := exec.CommandContext(ctx, filepath.Join(en.BinDir, name), args...)
	c.Dir = "/"
	c.Env = ToolEnv(en.RunDir)
	c.SysProcAttr = &syscall.SysProcAttr{Credential: en.User.Credential(), Pdeathsig: syscall.SIGKILL, Setpgid: true}
	c.Cancel = func() error { // kill the group: pg_basebackup and pg_rewind have children
		if err := syscall.Kill(-c.Process.Pid, syscall.SIGKILL); !errors.Is(err, syscall.ESRCH) {
			return err
		}
		return os.ErrProcessDone
	}
	c.WaitDelay = 2 * time.Second
	return c
}

// ToolEnv returns the environment of PostgreSQL's programs, with tmp as TMPDIR.
func ToolEnv(tmp string) []string {
	env := []string{"LC_ALL=C", "PATH=/usr/bin:/bin"}
	if tmp != "" {
		env = append(env, "TMPDIR="+tmp)
	}
	return env
}

// Run runs a tool that Command has prepared, without the agent's precedence.
func Run(c *exec.Cmd) error {
	if filepath.Base(c.Path) == "pg_waldump" { // an election waits for it
		return childproc.Run(c, (*exec.Cmd).Start)
	}
	return childproc.Run(c, priority.Start)
}

// Output runs c and returns its stdout. An error includes the end of stderr.
func (en *Env) Output(c *exec.Cmd) ([]byte, error) {
	var out, complaint bytes.Buffer
	c.Stdout, c.Stderr = &out, &complaint
	if err := Run(c); err != nil {
		return out.Bytes(), ToolError(c, err, complaint.String())
	}
	return out.Bytes(), nil
}

// ToolError adds the program's name and the end of its stderr to err.
func ToolError(c *exec.Cmd, err error, complaints string) error {
	if complaints == "" {
		return fmt.Errorf("%s: %w", filepath.Base(c.Path), err)
	}
	return fmt.Errorf("%s: %w: %s", filepath.Base(c.Path), err, LastLines(complaints, 3))
}

// logPrefix matches Postgres's default log_line_prefix and ours.
var logPrefix = regexp.MustCompile(`(?m)^\d{4}-\d\d-\d\d [\d:.]+ \S+ \[\d+\] (?:\S*@\S* )?`)

// LastLines joins the last n lines of a log, without their prefixes.
func LastLines(s string, n int) string {
	lines := strings.Split(strings.TrimSpace(logPrefix.ReplaceAllString(s, "")), "\n")
	return strings.Join(lines[max(0, len(lines)-n):], "; ")
}

// versionForm takes a release candidate for the minor release 0. It leaves out betas, whose formats may still change.
var versionForm = regexp.MustCompile(`\(PostgreSQL\) (\d+)(?:\.(\d+)|rc\d)`)

// Version returns the version of the postgres binary.
func (en *Env) Version(ctx context.Context) (major, minor int, err error) {
	out, err := en.Output(en.Command(ctx, "postgres", "--version"))
	if err != nil {
		return 0, 0, fmt.Errorf("get PostgreSQL version in %s: %w", en.BinDir, err)
	}
	m := versionForm.FindSubmatch(out)
	if m == nil {
		return 0, 0, fmt.Errorf("%s/postgres reports version %q: use a release of PostgreSQL 13 to 19", en.BinDir, strings.TrimSpace(string(out)))
	}
	major, _ = strconv.Atoi(string(m[1]))
	minor, _ = strconv.Atoi(string(m[2]))
	return major, minor, nil
}

// EffectiveSetting asks postgres -C for a setting, so that includes count.
func (en *Env) EffectiveSetting(ctx context.Context, name string) (string, error) {
	out, err := en.Output(en.Command(ctx, "postgres", "-D", en.DataDir, "-c", "data_directory="+en.DataDir, "-C", name))
	if err != nil {
		return "", fmt.Errorf("read the settings of %s: %w", en.DataDir, err)
	}
	return strings.TrimSpace(string(out)), nil
}

// ControlData returns the output of pg_controldata by label.
func (en *Env) ControlData(ctx context.Context) (map[string]string, error) {
	out, err := en.Output(en.Command(ctx, "pg_controldata", "-D", en.DataDir))
	if err != nil {
		return nil, fmt.Errorf("read the control file of %s: %w", en.DataDir, err)
	}
	data := map[string]string{}
	for line := range strings.Lines(string(out)) {
		if k, v, ok := strings.Cut(line, ":"); ok {
			data[k] = strings.TrimSpace(v)
		}
	}
	return data, nil
}

// SystemIdentifier returns the identifier that initdb assigned.
func (en *Env) SystemIdentifier(ctx context.Context) (string, error) {
	data, err := en.ControlData(ctx)
	if err != nil {
		return "", err
	}
	id := data["Database system identifier"]
	if id == "" {
		return "", fmt.Errorf("the control file of %s has no system identifier", en.DataDir)
	}
	return id, nil
}

// Waldump runs pg_waldump on the segments from first to last. Without their names it would take the
// segment size from any file in pg_wal, and fail if that is a preallocated one.
func (en *Env) Waldump(ctx context.Context, first, last wal.Segment, flags ...string) ([]byte, error) {
	args := slices.Concat(flags, []string{"-p", filepath.Join(en.DataDir, "pg_wal"), first.Name(), last.Name()})
	return en.Output(en.Command(ctx, "pg_waldump", args...))
}
