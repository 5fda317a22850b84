package instance

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/instance/disklayout"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgupgrade"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

// A Conversion is an empty data directory of a later major version beside the real one, which
// pg_upgrade fills with hard links. The old directory stays usable until the new one is started.
type Conversion struct {
	old  *upgrader
	next *env // the new programs and directory
	from pgupgrade.Facts

	// copies means that pg_upgrade copies the files instead. Rebuilding an index writes to its
	// table and truncates its old file, which a rollback needs.
	copies bool
	links  bool // some standby can link its files
}

// initdb creates a new directory with the old one's options and configuration.
func (c *Conversion) initdb(ctx context.Context, next *env) error {
	old := c.old
	control, err := old.controlData(ctx)
	if err != nil {
		return err
	}
	segment, _ := strconv.Atoi(control["Bytes per WAL segment"])
	args := append(c.from.LocaleOptions(next.major), "-D", next.cfg.DataDir, "-U", c.from.Superuser, "-A", "reject", "--no-sync",
		"--wal-segsize="+strconv.Itoa(segment>>20))
	if control["Data page checksum version"] != "0" {
		args = append(args, "--data-checksums")
	} else if next.major >= 18 {
		args = append(args, "--no-data-checksums")
	}
	if layout, _ := disklayout.Read(old.cfg.DataDir); layout.WAL != "" && next == c.next {
		args = append(args, "--waldir="+disklayout.Stage(layout.WAL, ""))
	}
	if err := next.makeDir(next.cfg.DataDir, 0o700); err != nil {
		return err
	}
	if _, err := next.output(next.command(ctx, "initdb", args...)); err != nil {
		return err
	}
	return c.carryConfig(next)
}

// carryConfig links the user's files into another directory, and writes holdfast's for its version.
func (c *Conversion) carryConfig(into *env) error {
	from, to := c.old.cfg.DataDir, into.cfg.DataDir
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
	return newPGConfig(into, c.old.config.userConfig()).write(ssnBlockAll)
}

// belongsToServer reports whether a path in a data directory is Postgres's or the agent's.
func belongsToServer(name string, e fs.DirEntry) bool {
	switch name {
	case "base", "global", "lost+found", "PG_VERSION", "current_logfiles", "standby.signal", "backup_manifest", "backup_label.old", "tablespace_map.old":
		return true
	}
	return filepath.Dir(name) == "." && (strings.HasPrefix(name, "pg_") && !e.Type().IsRegular() || strings.HasPrefix(name, "postmaster.") || strings.HasPrefix(name, "holdfast."))
}

// job prepares pg_upgrade between two directories.
func (c *Conversion) job(from, to *env) (pgupgrade.Job, error) {
	dir := func(en *env) pgupgrade.Dir {
		return pgupgrade.Dir{Path: en.cfg.DataDir, Bin: en.cfg.BinDir, Major: en.major}
	}
	log := c.old.upgradeLogPath()
	return pgupgrade.Job{Host: pgupgrade.Host{OSUser: to.user.name, AsPostgres: to.user.as, Command: to.command, Run: run},
		Old: dir(from), New: dir(to), Facts: c.from, Sockets: c.old.staging.upgradeSocketDir(), Copy: c.copies,
		LogPath: log, Log: func(text string) { _ = writePrivate(log, []byte(text)) }}, c.old.makeDir(c.old.staging.upgradeSocketDir(), 0o700)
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
	origin := c.surveyForLinks()
	job, err := c.job(old.env, next)
	if err != nil {
		return out, err
	}
	if err := c.carryConfig(next); err != nil {
		return out, err
	}
	if err := old.writeDurable(old.staging.convertingPath(), nil); err != nil {
		return out, err
	}
	old.converting.Store(true)
	if err = job.Upgrade(ctx); err == nil {
		_, err = job.Finish(ctx)
	}
	err = errors.Join(err, old.staging.releaseOldDirectory())
	old.walCache.invalidate()
	old.converting.Store(false)
	if err = cmp.Or(err, ctx.Err()); err == nil {
		err = c.setTimeline(ctx, t)
	}
	if err == nil {
		out.Incarnation, err = newIncarnation()
	}
	if err == nil && origin != nil {
		err = c.keepLinkSet(ctx, job, origin.files, change.LinkSource{Old: origin.stopped, Incarnation: out.Incarnation})
	}
	if err != nil {
		return out, err
	}
	report, err := wal.Inspect(next.cfg.DataDir, wal.Options{Sync: true})
	if err != nil {
		return out, err
	}
	out.History, out.System = report.History, strconv.FormatUint(report.System, 10)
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
func (up *upgrader) Analyze(ctx context.Context) error {
	c, err := up.sessions.connect(ctx)
	if err != nil {
		return err
	}
	defer closeConn(c)
	if err := c.PgConn().Exec(ctx, "SET lock_timeout = 0;"+rolesSQL).Close(); err != nil {
		return err
	}
	superuser, err := up.inspection(ctx)
	if err != nil {
		return err
	}
	return pgupgrade.Analyze(ctx, superuser, up.major)
}

// inspection returns the configuration for agent sessions that visit each database.
func (up *upgrader) inspection(ctx context.Context) (*pgx.ConnConfig, error) {
	c, err := up.sessions.connect(ctx)
	if err != nil {
		return nil, err
	}
	defer closeConn(c)
	cfg := c.Config()
	cfg.RuntimeParams["application_name"], cfg.RuntimeParams["lock_timeout"] = inspectApplication, "10s"
	return cfg, nil
}
