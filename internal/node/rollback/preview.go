package rollback

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/carry"
	"github.com/holdfast-db/holdfast/internal/node/instance/logical"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/node/pgimport"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/conninfo"
	"github.com/holdfast-db/holdfast/internal/postgres/explain"
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// previewTimeout bounds the replay from the copy's last restartpoint.
const previewTimeout = 5 * time.Minute

var errImportAtTarget = fmt.Errorf("%w: an import was in progress at that time, and would resume: choose a time before it began or after its cutover", restore.ErrInvalid)

var errRefusesLogins = errors.New("PostgreSQL admits no queries on the copy, because a transaction with more than 64 subtransactions was open at the target. " +
	"The rollback works, and aborts that transaction. To query the copy and see all changes first, choose a target before it began")

// A hot standby keeps the exclusive locks of open transactions, and nothing will end those of the copy.
const lockedSQL = `SELECT DISTINCT datname::text FROM pg_locks l JOIN pg_database d ON d.oid = l.database WHERE mode = 'AccessExclusiveLock' ORDER BY 1`

// preview runs a hot standby on the copy, and compares it with the running
// server. A rollback does not depend on it, so its failure is part of the result.
func (c *memberCopy) preview(ctx context.Context, shown cluster.Incarnation, carries bool) (api.Preview, error) {
	p := api.Preview{Node: string(c.proc.Self), Changes: api.Changes{CarriesForward: carries}}
	ctx, cancel := context.WithTimeout(ctx, previewTimeout)
	defer cancel()
	if err := c.lock(ctx); err != nil {
		return p, err
	}
	defer c.directory.Unlock()
	own := c.offered()
	if own == nil || own.Incarnation != shown {
		return p, fmt.Errorf("%s no longer has the restored copy: run the command again", p.Node)
	}
	then, err := c.openPreview(ctx, own)
	if err == nil {
		defer session.Close(then)
		p.SocketDir = c.server.SocketDir
		var importing bool
		importing, err = pgimport.WouldResume(ctx, then)
		if importing {
			return p, errImportAtTarget
		}
	}
	if err == nil {
		rows, _ := then.Query(ctx, lockedSQL) // CollectRows returns the error
		p.LockedIn, err = pgx.CollectRows(rows, pgx.RowTo[string])
	}
	changesErr := c.compare(ctx, then, &p.Changes)
	if err = errors.Join(err, changesErr); err != nil {
		p.Error = err.Error()
	}
	return p, nil
}

// openPreview returns a session on the copy once that has replayed all of its WAL.
func (c *memberCopy) openPreview(ctx context.Context, own *api.RestoredCopy) (then *pgx.Conn, err error) {
	if c.server == nil || c.server.Exited() {
		if err := c.startPreview(ctx, own); err != nil {
			return nil, fmt.Errorf("start a server on the copy: %w", err)
		}
	}
	for ; !c.server.Exited(); wait.Sleep(ctx, 50*time.Millisecond) {
		atEnd := c.replayed.Load()
		then, err = c.connectAtEnd(ctx, own.Stop)
		if atEnd && pgsession.SQLState(err) == session.CannotConnectNow {
			return nil, errRefusesLogins
		}
		if err == nil || ctx.Err() != nil || session.LockedOut(err) {
			return then, err
		}
	}
	return nil, fmt.Errorf("the server on the copy has exited: %w", errors.Join(err, c.server.Wait()))
}

func (c *memberCopy) startPreview(ctx context.Context, own *api.RestoredCopy) error {
	in, err := localpg.Find(ctx, c.proc.Options.BinDir, 0, c.proc.Options.OSUser)
	if err != nil {
		return err
	}
	sockets := filepath.Join(c.proc.Config.Run, "copy")
	if err := os.RemoveAll(sockets); err != nil {
		return err
	}
	if err := os.Mkdir(sockets, 0o700); err != nil {
		return err
	}
	upstream, err := listenAsUpstream(ctx, sockets)
	if err != nil {
		return fmt.Errorf("listen for the end of the replay: %w", err)
	}
	settings := []string{"hot_standby=on", "cluster_name=rollback copy", "wal_buffers=-1", "lock_timeout=2s", "wal_retrieve_retry_interval=1h",
		"primary_conninfo=" + conninfo.Format(map[string]string{"host": sockets, "port": upstreamPort})}
	for i, name := range wal.LimitNames {
		settings = append(settings, fmt.Sprint(name, "=", own.Limits[i]))
	}
	if c.server, err = in.StartIn(c.proc.Ctx, sockets, c.inst.RestoredDir(), settings...); err != nil {
		_ = upstream.Close()
		return err
	}
	server, replayed := c.server, new(atomic.Bool)
	c.replayed = replayed
	go func() {
		if conn, err := upstream.Accept(); err == nil {
			replayed.Store(true)
			_ = conn.Close()
		}
		_ = upstream.Close()
	}()
	go func() {
		_ = server.Wait()
		_ = upstream.Close()
	}()
	return nil
}

const upstreamPort = "1"

// listenAsUpstream opens a socket in dir that serves nothing. A standby calls its upstream once it has
// replayed all of its own WAL. That shows the end of the replay even while it refuses logins.
func listenAsUpstream(ctx context.Context, dir string) (net.Listener, error) {
	path := filepath.Join(dir, ".s.PGSQL."+upstreamPort)
	l, err := new(net.ListenConfig).Listen(ctx, "unix", path)
	if err != nil {
		return nil, err
	}
	l.(*net.UnixListener).SetUnlinkOnClose(false) // the path may be a later server's by then
	if err := os.Chmod(path, 0o666); err != nil { // dir is private
		_ = l.Close()
		return nil, err
	}
	return l, nil
}

func (c *memberCopy) connectAtEnd(ctx context.Context, end cluster.LSN) (then *pgx.Conn, err error) {
	for _, database := range []string{"postgres", "template1"} { // either may have been dropped
		var login *pgx.ConnConfig
		if login, err = c.server.Login(pgname.RoleAgent, database, pgsession.Superuser(c.inst.Major())); err != nil {
			return nil, err
		}
		if then, err = pgsession.Open(ctx, login); err == nil {
			break
		}
	}
	if err != nil {
		return nil, err
	}
	var replayed bool
	err = then.QueryRow(ctx, "SELECT pg_last_wal_replay_lsn() >= $1::pg_lsn", end.Text()).Scan(&replayed)
	if err == nil && !replayed {
		err = errors.New("the copy has not replayed its WAL in time")
	}
	if err != nil {
		session.Close(then)
		return nil, err
	}
	return then, nil
}

// withoutExplainRole leaves out a role whose memberships the agent changes as it plans statements.
const withoutExplainRole = " WHERE rolname <> '" + explain.Role + "'"

// rightsSQL returns the query for the attributes and memberships that go back.
func rightsSQL(carries bool) string {
	login := "rolcanlogin, extract(epoch FROM rolvaliduntil),"
	if carries {
		login = ""
	}
	return `SELECT rolname::text, (rolsuper, rolinherit, rolcreaterole, rolcreatedb, rolreplication, rolbypassrls, rolconnlimit, ` + login + `
		ARRAY(SELECT (to_jsonb(m) - 'oid' - 'grantor')::text FROM pg_auth_members m WHERE member = r.oid ORDER BY 1))::text FROM pg_authid r` + withoutExplainRole
}

// previewCarried corrects out for what is carried forward.
func previewCarried(ctx context.Context, now, then *pgx.Conn, out *api.Changes) error {
	out.PasswordsReverted = nil
	present, err := carry.Read(ctx, now)
	if err != nil {
		return err
	}
	restored, err := carry.ReadBounds(ctx, then)
	if err != nil {
		return err
	}
	present.AddLogs(nil) // the WAL will be read
	plan := carry.NewPlan(present, restored)
	out.SequencesNotCarried = plan.NotCarried
	for _, change := range plan.Roles {
		if change.Kind == carry.Dropped {
			out.LoginsDisabled = append(out.LoginsDisabled, change.Name)
			continue
		}
		out.LoginsCarried = append(out.LoginsCarried, change.Name)
		out.RolesRemoved = slices.DeleteFunc(out.RolesRemoved, func(name string) bool { return name == change.Name })
	}
	return nil
}

// compare fills out as far as it can. then is nil if the copy has no server.
func (c *memberCopy) compare(ctx context.Context, then *pgx.Conn, out *api.Changes) error {
	now, err := c.inst.Connect(ctx)
	if err != nil {
		return err
	}
	defer session.Close(now)
	slots, err := logical.Slots(ctx, now, c.inst.Major())
	if err != nil {
		return fmt.Errorf("list the logical slots: %w", err)
	}
	for _, s := range slots {
		out.LogicalSlots = append(out.LogicalSlots, s.Name)
	}
	physical, err := valuesByName(ctx, now, `SELECT slot_name::text, '' FROM pg_replication_slots
		WHERE slot_type = 'physical' AND NOT temporary AND NOT starts_with(slot_name, 'holdfast_')`)
	if err != nil {
		return fmt.Errorf("list the physical slots: %w", err)
	}
	for _, name := range slices.Sorted(maps.Keys(physical)) {
		if _, ofMember := pgname.ParseSlot(name); !ofMember {
			out.PhysicalSlots = append(out.PhysicalSlots, name)
		}
	}
	if out.UnloggedTables, err = c.inst.UnloggedTables(ctx); err != nil {
		return fmt.Errorf("list the unlogged tables: %w", err)
	}
	if then == nil {
		return nil
	}
	const rolesSQL = "SELECT rolname::text, encode(sha256(convert_to(coalesce(rolpassword, ''), 'UTF8')), 'hex') FROM pg_authid" + withoutExplainRole
	if out.RolesRemoved, out.RolesRestored, out.PasswordsReverted, err = difference(ctx, now, then, rolesSQL); err != nil {
		return fmt.Errorf("compare the roles: %w", err)
	}
	if _, _, out.RightsReverted, err = difference(ctx, now, then, rightsSQL(out.CarriesForward)); err != nil {
		return fmt.Errorf("compare the roles' rights: %w", err)
	}
	if out.DatabasesRemoved, out.DatabasesRestored, _, err = difference(ctx, now, then, "SELECT datname::text, '' FROM pg_database"); err != nil {
		return fmt.Errorf("compare the databases: %w", err)
	}
	const subscriptionsSQL = "SELECT subname::text, '' FROM pg_subscription"
	if out.SubscriptionsRemoved, _, _, err = difference(ctx, now, then, subscriptionsSQL); err != nil {
		return fmt.Errorf("compare the subscriptions: %w", err)
	}
	subscriptions, err := valuesByName(ctx, then, subscriptionsSQL)
	if err != nil {
		return fmt.Errorf("list the subscriptions: %w", err)
	}
	out.Subscriptions = slices.Sorted(maps.Keys(subscriptions))
	if !out.CarriesForward {
		return nil
	}
	return previewCarried(ctx, now, then, out)
}

// difference runs a query for names and values on both servers.
func difference(ctx context.Context, now, then *pgx.Conn, sql string) (onlyNow, onlyThen, changed []string, err error) {
	present, err := valuesByName(ctx, now, sql)
	if err != nil {
		return nil, nil, nil, err
	}
	past, err := valuesByName(ctx, then, sql)
	if err != nil {
		return nil, nil, nil, err
	}
	for _, name := range slices.Sorted(maps.Keys(present)) {
		switch was, existed := past[name]; {
		case !existed:
			onlyNow = append(onlyNow, name)
		case was != present[name]:
			changed = append(changed, name)
		}
		delete(past, name)
	}
	return onlyNow, slices.Sorted(maps.Keys(past)), changed, nil
}

func valuesByName(ctx context.Context, c *pgx.Conn, sql string) (map[string]string, error) {
	values := map[string]string{}
	var name, value string
	rows, _ := c.Query(ctx, sql) // ForEachRow returns the error
	_, err := pgx.ForEachRow(rows, []any{&name, &value}, func() error {
		values[name] = value
		return nil
	})
	return values, err
}
