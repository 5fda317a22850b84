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
	"strconv"
	"strings"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
)

const logName = "branch.log"

const superuserSQL = `SELECT encode(convert_to(rolname, 'UTF8'), 'hex') AS superuser FROM pg_authid WHERE rolsuper ORDER BY NOT rolcanlogin, oid LIMIT 1`

var superuserRow = regexp.MustCompile(`superuser = "([0-9a-f]+)"`)

// populate restores the data and isolates it from its source.
func (b *Branch) populate(ctx context.Context, a *archive.Archive, o restore.Options) error {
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
	data, err := os.OpenRoot(b.Dir)
	if err != nil {
		return err
	}
	if err := cmp.Or(restore.AllowLocalAccess(in, data, string(superuser)), data.Close()); err != nil {
		return err
	}
	b.State = Stopped
	b.DSN = fmt.Sprintf("postgresql://%s@/postgres?host=%s&port=%d", url.User(string(superuser)), socketDir, b.Port)
	return b.save()
}

// applyPort moves a stopped branch to b.Port.
func (b *Branch) applyPort() error {
	data, err := os.OpenRoot(b.Dir)
	if err != nil {
		return err
	}
	defer func() { _ = data.Close() }()
	conf, err := data.OpenFile("postgresql.auto.conf", os.O_WRONLY|os.O_APPEND, 0)
	if err != nil {
		return err
	}
	_, err = fmt.Fprintf(conf, "port = '%d'\n", b.Port)
	b.DSN = strings.TrimRight(b.DSN, "0123456789") + strconv.Itoa(b.Port)
	if err := cmp.Or(err, conf.Sync(), conf.Close()); err != nil {
		return err
	}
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
	if b.isRunning(ctx) {
		if err := b.pgCtl(ctx, "--mode", "immediate", "stop"); err != nil {
			return fmt.Errorf("stop branch %s: %w", b.Name, err)
		}
	}
	if err := os.RemoveAll(b.Dir); err != nil { // before the record, so that a drop can be repeated
		return err
	}
	return os.RemoveAll(filepath.Dir(b.Dir))
}
