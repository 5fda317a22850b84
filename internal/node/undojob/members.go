package undojob

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/admin"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/postgres/apps"
	"github.com/holdfast-db/holdfast/internal/postgres/dumptoc"
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/postgres/undo"
	"github.com/holdfast-db/holdfast/internal/sys/scratchdir"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

// members is the worker's access to the running cluster.
type members struct {
	agent   admin.Client
	status  api.Status // at the start
	cluster *pgx.Conn  // on the primary; it holds the lock
	primary dumptoc.Server
	dir     string // for files that the Postgres user writes

	sockets   *scratchdir.Dir // has a socket for each member, which leads into a tunnel
	listeners []net.Listener
}

// lockKey is the advisory lock that lets one job run at a time.
const lockKey = 0x686f6c64756e646f // "holdundo"

func connectMembers(ctx context.Context, h host) (m *members, err error) {
	m = &members{agent: admin.Client{Socket: h.AdminSocket}, dir: filepath.Join(h.Dir, "files")}
	if m.status, err = m.agent.Status(ctx); err != nil {
		return nil, err
	}
	if m.primary.Install, err = localpg.Find(ctx, h.BinDir, 0, h.OSUser); err != nil {
		return nil, err
	}
	if err := os.Mkdir(m.dir, 0o700); err != nil {
		return nil, fmt.Errorf("create the worker's directory: %w", err)
	}
	if m.sockets, err = scratchdir.Make("/tmp", scratchdir.Prefix); err != nil { // TMPDIR may be too long for a socket
		return nil, fmt.Errorf("create a directory for sockets: %w", err)
	}
	if err := m.lock(ctx); err != nil {
		m.close(ctx)
		return nil, err
	}
	return m, nil
}

func (m *members) lock(ctx context.Context) (err error) {
	m.primary.SocketDir = m.sockets.Path
	for _, dir := range []string{m.dir, m.sockets.Path} {
		if err := m.giveAway(dir, "."); err != nil {
			return err
		}
	}
	if m.cluster, err = m.connect(ctx, m.status.Primary, ".s.PGSQL.5432"); err != nil {
		return fmt.Errorf("connect to the primary: %w", err)
	}
	var isLocked, isStandby bool
	if err := m.cluster.QueryRow(ctx, "SELECT pg_try_advisory_lock($1), pg_is_in_recovery()", lockKey).Scan(&isLocked, &isStandby); err != nil {
		return fmt.Errorf("take the lock: %w", err)
	}
	if isStandby {
		return undo.Refusal("the primary has just changed: run the command again")
	}
	if !isLocked {
		return errBusy
	}
	return nil
}

// giveAway makes a file the Postgres user's.
func (m *members) giveAway(dir, name string) error {
	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close() //nolint:errcheck // a directory
	return m.primary.Install.Chown(root, name)
}

// connect opens a superuser's session on a member, through a new socket of this name.
func (m *members) connect(ctx context.Context, node, name string) (*pgx.Conn, error) {
	probe, err := m.agent.Tunnel(ctx, cluster.NodeID(node), api.ServicePostgres) // a client of the socket would only see it close
	if err != nil {
		return nil, err
	}
	_ = probe.Close()
	socket := filepath.Join(m.sockets.Path, name)
	l, err := new(net.ListenConfig).Listen(ctx, "unix", socket)
	if err != nil {
		return nil, err
	}
	m.listeners = append(m.listeners, l)
	go m.forward(context.WithoutCancel(ctx), l, cluster.NodeID(node)) // the cleanup after an interruption needs it
	if err := m.giveAway(m.sockets.Path, name); err != nil {
		return nil, err
	}
	login, err := pgsession.Local(socket, pgname.RoleAgent, "", apps.SessionSettings(m.primary.Install.Major()).With("application_name", "holdfast undo"))
	if err != nil {
		return nil, err
	}
	return openAnyDatabase(ctx, login)
}

func (m *members) forward(ctx context.Context, l net.Listener, node cluster.NodeID) {
	for {
		near, err := l.Accept()
		if err != nil {
			return
		}
		go func() {
			far, err := m.agent.Tunnel(ctx, node, api.ServicePostgres)
			if err != nil {
				_ = near.Close()
				return
			}
			transport.Splice(ctx, near, far)
		}()
	}
}

// onStandbys implements dbrestore.Sources.OnStandbys.
func (m *members) onStandbys(ctx context.Context, f func(*pgx.Conn) error) (failures []string) {
	var all sync.WaitGroup
	results := make([]error, len(m.status.Members))
	for i, member := range m.status.Members {
		if member.Postgres == "" || member.Node == m.status.Primary {
			continue
		}
		c, err := m.connect(ctx, member.Node, member.Node)
		if err != nil {
			results[i] = err
			continue
		}
		all.Go(func() {
			results[i] = f(c)
			_ = c.Close(ctx) // it has changed no data
		})
	}
	all.Wait()
	for i, err := range results {
		if err != nil {
			failures = append(failures, fmt.Sprintf("%s (%s)", m.status.Members[i].Node, api.ShortError(err)))
		}
	}
	return failures
}

// flushArchive also makes a commit, which shows that the archive has everything up to now.
func (m *members) flushArchive(ctx context.Context) error {
	if _, err := m.cluster.Exec(ctx, "ALTER ROLE CURRENT_USER"); err != nil {
		return fmt.Errorf("commit on the primary: %w", err)
	}
	out, err := m.agent.Backup(ctx, backup.Request{Op: backup.OpFlush})
	if err == nil && out.Error != "" {
		err = errors.New(out.Error)
	}
	if err != nil {
		return fmt.Errorf("the archive does not have the latest commits (%w): see `holdfast status`", err)
	}
	return nil
}

// checkSpace fails if so many more bytes would take a member's reserve.
func (m *members) checkSpace(ctx context.Context, need int64) error {
	s, err := m.agent.Status(ctx)
	if err != nil {
		return err
	}
	for _, member := range s.Members {
		for _, v := range member.Disks {
			disk := diskspace.Disk{Free: v.Free, Size: v.Size}
			isNeeded := need > 0 || member.Node == s.Primary
			if member.Postgres != "" && isNeeded && v.Name == "data" && disk.Free-need < disk.Resume() {
				return undo.Refusal(fmt.Sprintf("%s has only %s free in %s, and needs about %s: free some space, and run the command again",
					member.Node, units.Bytes(v.Free), v.Path, units.Bytes(need+disk.Resume())))
			}
		}
	}
	return nil
}

// watchSpace ends the job before its tables take the primary's reserve.
func (m *members) watchSpace(ctx context.Context, fail context.CancelCauseFunc) {
	for wait.Sleep(ctx, 2*time.Second) {
		if full, ok := errors.AsType[undo.Refusal](m.checkSpace(ctx, 0)); ok {
			fail(full)
		}
	}
}

func (m *members) close(ctx context.Context) {
	if m.cluster != nil {
		_, _ = m.cluster.Exec(context.WithoutCancel(ctx), "SELECT pg_advisory_unlock_all()") // a closed session would keep it for a moment
		_ = m.cluster.Close(ctx)
	}
	for _, l := range m.listeners {
		_ = l.Close()
	}
	_ = m.sockets.Remove()
}
