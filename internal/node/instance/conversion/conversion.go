package conversion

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
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/disklayout"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgupgrade"
	"github.com/holdfast-db/holdfast/internal/node/instance/postmaster"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/node/instance/worker"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// A Conversion is an empty data directory of a later major version beside the real one, which
// pg_upgrade fills with hard links. The old directory stays usable until the new one is started.
type Conversion struct {
	old  *Upgrader
	next *pgenv.Env // the new programs and directory
	from pgupgrade.Facts

	// copies means that pg_upgrade copies the files instead. Rebuilding an index writes to its
	// table and truncates its old file, which a rollback needs.
	copies bool
	links  bool // some standby can link its files
}

// initdb creates a new directory with the old one's options and configuration.
func (c *Conversion) initdb(ctx context.Context, next *pgenv.Env) error {
	old := c.old
	control, err := old.ControlData(ctx)
	if err != nil {
		return err
	}
	segment, _ := strconv.Atoi(control["Bytes per WAL segment"])
	args := append(c.from.LocaleOptions(next.Major), "-D", next.DataDir, "-U", c.from.Superuser, "-A", "reject", "--no-sync",
		"--wal-segsize="+strconv.Itoa(segment>>20))
	if control["Data page checksum version"] != "0" {
		args = append(args, "--data-checksums")
	} else if next.Major >= 18 {
		args = append(args, "--no-data-checksums")
	}
	if layout, _ := disklayout.Read(old.DataDir); layout.WAL != "" && next == c.next {
		args = append(args, "--waldir="+disklayout.Stage(layout.WAL, ""))
	}
	if err := next.MakeDir(next.DataDir, 0o700); err != nil {
		return err
	}
	if _, err := next.Output(next.Command(ctx, "initdb", args...)); err != nil {
		return err
	}
	if err := c.carryConfig(next); err != nil {
		return err
	}
	if sql := c.from.TemplateSQL(next.Major); sql != "" {
		return postmaster.SingleUserIn(ctx, next, "postgres", sql+"\n")
	}
	return nil
}

// carryConfig links the user's files into another directory, and writes holdfast's for its version.
func (c *Conversion) carryConfig(into *pgenv.Env) error {
	from, to := c.old.DataDir, into.DataDir
	err := c.old.User.As(func() error {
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
	return pgconf.New(into, c.old.config.UserConfig()).Write(pgconf.BlockAll)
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
func (c *Conversion) job(from, to *pgenv.Env) (pgupgrade.Job, error) {
	dir := func(en *pgenv.Env) pgupgrade.Dir {
		return pgupgrade.Dir{Path: en.DataDir, Bin: en.BinDir, Major: en.Major}
	}
	log := c.old.upgradeLogPath()
	return pgupgrade.Job{Host: pgupgrade.Host{OSUser: to.User.Name, AsPostgres: to.User.As, Command: to.Command, Run: pgenv.Run},
		Old: dir(from), New: dir(to), Facts: c.from, Sockets: c.old.staging.UpgradeSocketDir(), Copy: c.copies,
		LogPath: log, Log: func(text string) { _ = fileops.WritePrivate(log, []byte(text)) }}, c.old.MakeDir(c.old.staging.UpgradeSocketDir(), 0o700)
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
	c.old.work.Add(worker.Task{ID: 1, Long: true, Tell: func(cluster.Event) { close(done) }, Rest: func(work context.Context) cluster.Done {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(work, cancel)()
		out, err = c.convert(ctx, t)
		return cluster.Done{}
	}})
	select {
	case <-done:
	case <-c.old.Lifetime.Done():
		return Converted{}, worker.ErrClosed
	}
	if err == nil && out.Incarnation == 0 {
		err = worker.ErrCancelled
	}
	return out, err
}

func (c *Conversion) convert(ctx context.Context, t cluster.Timeline) (out Converted, err error) {
	old, next := c.old, c.next
	if out.OldSystem, err = old.SystemIdentifier(ctx); err != nil {
		return out, err
	}
	if old.postmaster.Current() != nil {
		return out, errors.New("the old server is running")
	}
	origin := c.surveyForLinks()
	job, err := c.job(old.Env, next)
	if err != nil {
		return out, err
	}
	if err := c.carryConfig(next); err != nil {
		return out, err
	}
	if err := old.staging.BeginConversion(); err != nil {
		return out, err
	}
	old.converting.Store(true)
	if err = job.Upgrade(ctx); err == nil {
		_, err = job.Finish(ctx)
	}
	err = errors.Join(err, old.staging.EndConversion())
	old.walCache.Invalidate()
	old.converting.Store(false)
	if err = cmp.Or(err, ctx.Err()); err == nil {
		err = c.setTimeline(ctx, t)
	}
	if err == nil {
		out.Incarnation, err = datadir.NewIncarnation()
	}
	if err == nil && origin != nil {
		err = c.keepLinkSet(ctx, job, origin.files, change.LinkSource{Old: origin.stopped, Incarnation: out.Incarnation})
	}
	if err != nil {
		return out, err
	}
	report, err := wal.Inspect(next.DataDir, wal.Options{Sync: true})
	if err != nil {
		return out, err
	}
	out.History, out.System = report.History, strconv.FormatUint(report.System, 10)
	return out, next.WriteDurable(filepath.Join(next.DataDir, datadir.IncarnationName), fmt.Appendln(nil, uint64(out.Incarnation)))
}

// setTimeline moves the new directory from timeline 1, which the old ones have used, to t. A
// promotion would do that too, but it empties unlogged tables.
func (c *Conversion) setTimeline(ctx context.Context, t cluster.Timeline) error {
	next := c.next
	report, err := wal.Inspect(next.DataDir, wal.Options{})
	if err != nil {
		return err
	}
	size := xlog.LSN(report.SegSize)
	fork := xlog.LSN(report.End).Floor(size) + size
	if _, err := next.Output(next.Command(ctx, "pg_resetwal", "-l", wal.SegmentAt(t, fork, size).Name(), "-D", next.DataDir)); err != nil {
		return err
	}
	history := xlog.History{{Timeline: 1}, {Timeline: t, Fork: cluster.LSN(fork)}}
	return next.WriteDurable(filepath.Join(next.DataDir, "pg_wal", wal.HistoryName(t)), history.File(t))
}

// Analyze gathers the planner's statistics, and grants holdfast's roles what the version adds.
func (up *Upgrader) Analyze(ctx context.Context) error {
	c, err := up.sessions.Connect(ctx)
	if err != nil {
		return err
	}
	defer session.Close(c)
	if err := c.PgConn().Exec(ctx, "SET lock_timeout = 0;"+datadir.RolesSQL).Close(); err != nil {
		return err
	}
	superuser, err := up.inspection(ctx)
	if err != nil {
		return err
	}
	return pgupgrade.Analyze(ctx, superuser, up.Major)
}

// inspection returns the configuration for agent sessions that visit each database.
func (up *Upgrader) inspection(ctx context.Context) (*pgx.ConnConfig, error) {
	c, err := up.sessions.Connect(ctx)
	if err != nil {
		return nil, err
	}
	defer session.Close(c)
	cfg := c.Config()
	cfg.RuntimeParams["application_name"], cfg.RuntimeParams["lock_timeout"] = pgname.InspectApplication, "10s"
	return cfg, nil
}
