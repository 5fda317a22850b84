package instance

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/instance/disklayout"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// A Conversion is an empty data directory of a later major version beside the real one, which
// pg_upgrade fills with hard links. The old directory stays usable until the new one is started.
type Conversion struct {
	old  *Instance
	next *env // the new programs and directory
	from upgradeFacts
}

// Major returns the major version of the programs that the instance runs.
func (i *Instance) Major() int { return i.major }

// initdb creates the new directory with the old one's options and configuration.
func (c *Conversion) initdb(ctx context.Context) error {
	old, next := c.old, c.next
	control, err := old.controlData(ctx)
	if err != nil {
		return err
	}
	segment, _ := strconv.Atoi(control["Bytes per WAL segment"])
	args := append(c.from.localeOptions(next.major), "-D", next.cfg.DataDir, "-U", c.from.installUser, "-A", "reject", "--no-sync",
		"--wal-segsize="+strconv.Itoa(segment>>20))
	if control["Data page checksum version"] != "0" {
		args = append(args, "--data-checksums")
	} else if next.major >= 18 {
		args = append(args, "--no-data-checksums")
	}
	if layout, _ := disklayout.Read(old.cfg.DataDir); layout.WAL != "" {
		args = append(args, "--waldir="+disklayout.Stage(layout.WAL, ""))
	}
	if err := next.makeDir(next.cfg.DataDir, 0o700); err != nil {
		return err
	}
	if _, err := next.output(next.command(ctx, "initdb", args...)); err != nil {
		return err
	}
	return c.carryConfig()
}

// carryConfig links the user's files into the new directory, and writes holdfast's for its version.
func (c *Conversion) carryConfig() error {
	from, to := c.old.cfg.DataDir, c.next.cfg.DataDir
	err := c.old.user.as(func() error {
		return filepath.WalkDir(from, func(path string, e fs.DirEntry, err error) error {
			name, _ := filepath.Rel(from, path)
			switch {
			case err != nil || path == from:
				return err
			case belongsToServer(name, e) && e.IsDir():
				return fs.SkipDir
			case belongsToServer(name, e):
				return nil
			case e.IsDir():
				return os.MkdirAll(filepath.Join(to, name), 0o700)
			}
			_ = os.Remove(filepath.Join(to, name))
			if target, err := os.Readlink(path); err == nil {
				return os.Symlink(target, filepath.Join(to, name))
			}
			return os.Link(path, filepath.Join(to, name))
		})
	})
	if err != nil {
		return fmt.Errorf("carry the configuration over: %w", err)
	}
	return (&pgConfig{env: c.next, own: c.old.config.userConfig()}).write(ssnBlockAll)
}

// belongsToServer reports whether a path in a data directory is Postgres's or the agent's.
func belongsToServer(name string, e fs.DirEntry) bool {
	switch name {
	case "base", "global", "lost+found", "PG_VERSION", "current_logfiles", "standby.signal", "backup_manifest", "backup_label.old", "tablespace_map.old":
		return true
	}
	return filepath.Dir(name) == "." && (strings.HasPrefix(name, "pg_") && !e.Type().IsRegular() || strings.HasPrefix(name, "postmaster.") || strings.HasPrefix(name, "holdfast."))
}

// upgradePort only names a socket in a private directory.
const upgradePort = 50432

// pgUpgrade runs pg_upgrade. With live it only checks the running server.
func (c *Conversion) pgUpgrade(ctx context.Context, live bool) error {
	old, next := c.old, c.next
	sockets, work := old.upgradeSocketDir(), filepath.Join(next.cfg.DataDir, "holdfast.work")
	hba := filepath.Join(sockets, "hba")
	if err := errors.Join(old.makeDir(sockets, 0o700), next.makeDir(work, 0o700), old.writeVolatile(hba, []byte("local all all trust\n"))); err != nil {
		return err
	}
	options := "-c hba_file=" + hba + " -c ssl=off -c archive_mode=off -c synchronous_standby_names='' -c default_transaction_read_only=off" +
		" -c statement_timeout=0 -c idle_in_transaction_session_timeout=0"
	args := []string{"--link", "-b", old.cfg.BinDir, "-B", next.cfg.BinDir, "-d", old.cfg.DataDir, "-D", next.cfg.DataDir, "-U", c.from.installUser,
		"-s", sockets, "-o", options, "-O", options, "-j", strconv.Itoa(min(runtime.NumCPU(), 8))}
	oldPort, newPort := upgradePort, upgradePort+1
	if live {
		args, oldPort = append(args, "--check"), old.cfg.Port
	}
	if oldPort == newPort { // a live check refuses that
		newPort++
	}
	cmd := next.command(ctx, "pg_upgrade", append(args, "-p", strconv.Itoa(oldPort), "-P", strconv.Itoa(newPort))...)
	cmd.Dir = work
	var out strings.Builder
	cmd.Stdout, cmd.Stderr = &out, &out
	err := run(cmd)
	report := c.reportFiles(work)
	_ = writePrivate(old.upgradeLogPath(), []byte(out.String()+report))
	if err != nil {
		return fmt.Errorf("pg_upgrade: %s (see %s)", cmp.Or(failureText(out.String(), report), err.Error()), old.upgradeLogPath())
	}
	return old.user.as(func() error { return errors.Join(os.RemoveAll(work), os.RemoveAll(sockets)) })
}

// reportFiles returns pg_upgrade's lists of offending objects and the errors in its logs, which
// are deleted with the new directory.
func (c *Conversion) reportFiles(work string) (text string) {
	output := filepath.Join(c.next.cfg.DataDir, "pg_upgrade_output.d", "*") // from version 15 on
	for _, pattern := range []string{work + "/*.txt", output + "/*.txt", work + "/*.log", output + "/log/*.log"} {
		paths, _ := filepath.Glob(pattern)
		for _, path := range paths {
			b, _ := c.old.readAsPostgres(path)
			for line := range strings.Lines(string(b)) {
				if strings.HasSuffix(path, ".txt") || strings.Contains(line, "ERROR:") || strings.Contains(line, "FATAL:") && !strings.Contains(line, "lock file") { // a live check finds the server that way
					text += line
				}
			}
		}
	}
	return text
}

// failureText returns pg_upgrade's explanation on one line.
func failureText(output, report string) string {
	var words []string
	for line := range strings.Lines(output) {
		if line = strings.TrimSpace(line); strings.HasSuffix(line, " ok") {
			words = nil
		} else if !strings.Contains(line, "pg_upgrade_output.d") && line != "Failure, exiting" {
			words = append(words, strings.Fields(line)...)
		}
	}
	text := strings.Join(append(words, strings.Fields(report)...), " ")
	return strings.ToValidUTF8(text[:min(len(text), 1500)], "")
}

// Converted describes a directory that pg_upgrade has filled.
type Converted struct {
	Incarnation       cluster.Incarnation
	History           []cluster.Branch
	System, OldSystem string
}

// Run fills the new directory from the stopped old one, on timeline t. Whatever the outcome, the
// old one can be started afterwards.
func (c *Conversion) Run(ctx context.Context, t cluster.Timeline) (out Converted, err error) {
	done := make(chan struct{})
	c.old.work.add(task{id: 1, long: true, tell: func(cluster.Event) { close(done) }, rest: func(work context.Context) cluster.Done {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(work, cancel)()
		out, err = c.convert(ctx, t)
		return cluster.Done{}
	}})
	select {
	case <-done:
	case <-c.old.ctx.Done():
		return Converted{}, errClosed
	}
	if err == nil && out.Incarnation == 0 {
		err = errCancelled
	}
	return out, err
}

func (c *Conversion) convert(ctx context.Context, t cluster.Timeline) (out Converted, err error) {
	old, next := c.old, c.next
	if out.OldSystem, err = old.systemIdentifier(ctx); err != nil {
		return out, err
	}
	if old.postmaster.current() != nil {
		return out, errors.New("the old server is running")
	}
	if err := cmp.Or(c.carryConfig(), old.writeDurable(old.convertingPath(), nil)); err != nil {
		return out, err
	}
	old.converting.Store(true)
	err = c.pgUpgrade(ctx, false)
	err = errors.Join(err, old.releaseOldDirectory())
	old.walCache.invalidate()
	old.converting.Store(false)
	if err = cmp.Or(err, ctx.Err()); err == nil {
		err = c.setTimeline(ctx, t)
	}
	if err != nil {
		return out, err
	}
	report, err := wal.Inspect(next.cfg.DataDir, wal.Options{Sync: true})
	if err != nil {
		return out, err
	}
	out.History, out.System = report.History, strconv.FormatUint(report.System, 10)
	if out.Incarnation, err = newIncarnation(); err != nil {
		return out, err
	}
	return out, next.writeDurable(filepath.Join(next.cfg.DataDir, incarnationName), fmt.Appendln(nil, uint64(out.Incarnation)))
}

// setTimeline moves the new directory from timeline 1, which the old ones have used, to t. A
// promotion would do that too, but it empties unlogged tables.
func (c *Conversion) setTimeline(ctx context.Context, t cluster.Timeline) error {
	next := c.next
	report, err := wal.Inspect(next.cfg.DataDir, wal.Options{})
	if err != nil {
		return err
	}
	size := xlog.LSN(report.SegSize)
	fork := xlog.LSN(report.End).Floor(size) + size
	if _, err := next.output(next.command(ctx, "pg_resetwal", "-l", wal.SegmentAt(t, fork, size).Name(), "-D", next.cfg.DataDir)); err != nil {
		return err
	}
	history := xlog.History{{Timeline: 1}, {Timeline: t, Fork: cluster.LSN(fork)}}
	return next.writeDurable(filepath.Join(next.cfg.DataDir, "pg_wal", wal.HistoryName(t)), history.File(t))
}

// Analyze gathers the planner's statistics, and grants holdfast's roles what the version adds.
func (i *Instance) Analyze(ctx context.Context) error {
	c, err := i.Connect(ctx)
	if err != nil {
		return err
	}
	defer closeConn(c)
	if err := c.PgConn().Exec(ctx, "SET lock_timeout = 0;"+rolesSQL).Close(); err != nil {
		return err
	}
	mode := "--analyze-in-stages"
	if i.major >= 18 { // pg_upgrade has kept statistics that are better than the first stages'
		mode = "--analyze-only"
	}
	cmd := i.command(ctx, "vacuumdb", "--all", mode, "-j", strconv.Itoa(min(runtime.NumCPU(), 4)), "-w", "-h", i.cfg.RunDir, "-p", strconv.Itoa(i.cfg.Port), "-U", roleAgent)
	cmd.Env = append(cmd.Env, "PGOPTIONS=-c statement_timeout=0 -c default_transaction_read_only=off")
	_, err = i.output(cmd)
	return err
}
