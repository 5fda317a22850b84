package branch

import (
	"cmp"
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

const logName = "branch.log"

const superuserSQL = `SELECT encode(convert_to(rolname, 'UTF8'), 'hex') AS superuser FROM pg_authid WHERE rolsuper ORDER BY NOT rolcanlogin, oid LIMIT 1`

var superuserRow = regexp.MustCompile(`superuser = "([0-9a-f]+)"`)

// populate restores the data, isolates it from its source and scrubs it. It starts nothing that listens.
func (b *Branch) populate(ctx context.Context, a *archive.Archive, options Options) error {
	o := options.Restore
	settings := map[string]string{"listen_addresses": "127.0.0.1", "shared_buffers": "128MB", "huge_pages": "off"}
	maps.Copy(settings, o.Settings)
	maps.Copy(settings, map[string]string{"port": strconv.Itoa(b.Port), "unix_socket_directories": socketDir, "cluster_name": "branch " + b.Name})
	o.Dir, o.Settings, o.Tablespaces, o.TablespacePrefix, o.PauseJobs = b.Dir, settings, nil, "", true
	result, err := restore.Run(ctx, a, o)
	if err != nil {
		return err
	}
	b.Result = result
	in, err := localpg.Find(ctx, b.BinDir, 0, b.OSUser)
	if err != nil {
		return err
	}
	out, err := in.SingleUser(ctx, b.Dir, superuserSQL)
	row := superuserRow.FindStringSubmatch(out)
	if err != nil || row == nil {
		return fmt.Errorf("find a superuser: %w", cmp.Or(err, errors.New("the database has no superuser")))
	}
	superuser, _ := hex.DecodeString(row[1])
	b.DSN = fmt.Sprintf("postgresql://%s@/postgres?host=%s&port=%d", url.User(string(superuser)), socketDir, b.Port)
	data, err := os.OpenRoot(b.Dir)
	if err != nil {
		return err
	}
	defer func() { _ = data.Close() }()
	if err := restore.AllowLocalAccess(in, data, string(superuser)); err != nil {
		return err
	}
	s := &scrubber{install: in, superuser: string(superuser), scripts: options.Scrub}
	if len(options.Scrub) == 0 {
		steps := []func(context.Context) error{s.removeDiskGuard}
		if !options.KeepMappings {
			steps = append(steps, s.dropMappings)
		}
		if err := s.run(ctx, b.Dir, steps...); err != nil {
			return err
		}
		b.Warnings = append(b.Warnings, s.warnings...)
		return nil
	}
	if s.password, err = b.password(); err != nil {
		return err
	}
	if o.Progress != nil {
		o.Progress(archiveapi.Progress{Phase: "scrubbing"})
	}
	// The links to other servers go first, so that the user's SQL cannot change production through them.
	if err := s.run(ctx, b.Dir, s.cutLinks, s.dropOtherDatabases, s.removeDiskGuard, s.runScripts, s.replacePasswords); err != nil {
		return err
	}
	b.Logins, b.Warnings, b.Resume = s.logins, append(b.Warnings, s.warnings...), nil
	if err := b.admitLogins(in, data); err != nil {
		return err
	}
	return b.appendSettings(tlsSettings, map[string]string{"listen_addresses": b.host()})
}

// appendSettings overrides settings of a stopped branch. No value may need escaping.
func (b *Branch) appendSettings(groups ...map[string]string) error {
	data, err := os.OpenRoot(b.Dir)
	if err != nil {
		return err
	}
	defer func() { _ = data.Close() }()
	conf, err := data.OpenFile("postgresql.auto.conf", os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	var text []byte
	for _, settings := range groups {
		for _, name := range slices.Sorted(maps.Keys(settings)) {
			text = fmt.Appendf(text, "%s = '%s'\n", name, settings[name])
		}
	}
	_, err = conf.Write(text)
	return errors.Join(err, conf.Sync(), conf.Close(), atomicfile.SyncDir(b.Dir))
}

// applyPort moves a stopped branch to b.Port.
func (b *Branch) applyPort() error {
	if err := b.appendSettings(map[string]string{"port": strconv.Itoa(b.Port)}); err != nil {
		return err
	}
	b.DSN = strings.TrimRight(b.DSN, "0123456789") + strconv.Itoa(b.Port)
	return b.save()
}

// pgCtl uses relative paths, because pg_ctl passes them through a shell.
func (b *Branch) pgCtl(ctx context.Context, args ...string) error {
	in, err := localpg.Find(ctx, b.BinDir, 0, b.OSUser)
	if err == nil {
		_, err = localpg.Output(in.Command(ctx, b.Dir, "pg_ctl", append([]string{"--silent", "--pgdata", "."}, args...)...))
	}
	return err
}

func (b *Branch) start(ctx context.Context) error {
	if err := b.pgCtl(ctx, "--log", logName, "start"); err != nil {
		return fmt.Errorf("start branch %s: %w%s", b.Name, err, localpg.Excerpt(b.readEnd(logName)))
	}
	b.State = Running
	return nil
}

// launch is start, through the branch's unit if it has one.
func (b *Branch) launch(ctx context.Context) error {
	if !b.hasUnit() {
		return b.start(ctx)
	}
	if err := systemctl(ctx, "restart", b.Unit); err != nil {
		return fmt.Errorf("start branch %s: %w%s", b.Name, err, localpg.Excerpt(b.readEnd(logName)))
	}
	b.State = Running
	return nil
}

// stop takes a shutdown mode of pg_ctl.
func (b *Branch) stop(ctx context.Context, mode string) (err error) {
	if b.hasUnit() {
		err = systemctl(ctx, "stop", b.Unit)
	}
	if err == nil && b.isRunning(ctx) {
		err = b.pgCtl(ctx, "--mode", mode, "stop")
	}
	if err != nil {
		return fmt.Errorf("stop branch %s: %w", b.Name, err)
	}
	return nil
}

// readEnd returns the last 4 kB of a file in the data directory, or "".
func (b *Branch) readEnd(name string) string {
	f, err := os.OpenInRoot(b.Dir, name)
	if err != nil {
		return ""
	}
	defer f.Close()
	_, _ = f.Seek(-4096, io.SeekEnd) // a shorter file is read from its start
	text, _ := io.ReadAll(f)
	return string(text)
}

// isRunning does not trust postmaster.pid alone, whose process ID may have been
// reused since a crash: the socket that it names must answer and be this server's.
func (b *Branch) isRunning(ctx context.Context) bool {
	lines := strings.Split(b.readEnd("postmaster.pid"), "\n") // ID, directory, start time, port, socket directory
	if len(lines) < 5 {
		return false
	}
	socket := filepath.Join(lines[4], ".s.PGSQL."+lines[3])
	if lock, _ := os.ReadFile(socket + ".lock"); !strings.HasPrefix(string(lock), strings.Join(lines[:3], "\n")) {
		return false
	}
	conn, err := new(net.Dialer).DialContext(context.WithoutCancel(ctx), "unix", socket)
	return err == nil && conn.Close() == nil
}

func (b *Branch) remove(ctx context.Context) error {
	if err := b.stop(ctx, "immediate"); err != nil {
		return err
	}
	if err := b.removeUnit(ctx); err != nil {
		return err
	}
	for _, data := range []string{firstData, secondData} { // before the record, so that a drop can be repeated
		if err := b.removeData(data); err != nil {
			return err
		}
	}
	return os.RemoveAll(b.home())
}
