package rebuild

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgname"
	"github.com/holdfast-db/holdfast/internal/node/instance/session"
	"github.com/holdfast-db/holdfast/internal/node/instance/staging"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/postgres/pgsession"
)

// checkedSource is a source that has passed the page check for one data directory.
type checkedSource struct {
	source cluster.Member
	own    cluster.Incarnation
}

// checkSource fails if the source turns out to be damaged. The core then chooses another one, or none.
func (a *attempt) checkSource(ctx context.Context) error {
	if a.agent.CheckSource == nil {
		return nil
	}
	a.setCloneProgress(&api.Copy{From: a.source.Node, Phase: "checking the source's pages"})
	defer a.setCloneProgress(nil)
	if err := a.agent.CheckSource(ctx, a.source.Node); err != nil {
		return err
	}
	a.checked = checkedSource{a.source.Member, a.data.CurrentIncarnation()}
	return nil
}

// measureSpace checks the primary's version, chooses the layout and compares it with the free space.
func (a *attempt) measureSpace(ctx context.Context) error {
	c, err := a.connectSource(ctx, a.upstream.at, a.upstream.cred, time.Second)
	if err != nil {
		return err
	}
	defer session.Close(c)
	if err := a.preparePrimary(ctx, c); err != nil {
		return err
	}
	rate := walRate(ctx, c)
	if a.fromStandby() { // its tablespaces may be elsewhere
		if c, err = a.peers.Dial(ctx, a.source.at, a.source.cred, false); err != nil {
			return err
		}
		defer session.Close(c)
	}
	err = c.QueryRow(ctx, "SELECT sum(pg_database_size(oid))::bigint FROM pg_database").Scan(&a.size)
	if pgsession.SQLState(err) != "" {
		a.Log.Info("cannot get database size, estimating from old data directory", "error", err)
		a.size, err = diskspace.TreeSize(a.DataDir), nil
	}
	if err != nil {
		return fmt.Errorf("get database size from %s: %w", a.upstream.Node, err)
	}
	if err := a.planLayout(ctx, c); err != nil {
		return err
	}
	a.facts.WALApart = a.layout.WAL.Dir != ""
	a.facts.Disks, err = a.staging.Measure(a.layout, a.size, walDuringCopy(a.size, rate))
	return err
}

// preparePrimary refuses another major version, and drops the slots of this node's interrupted clones.
func (a *attempt) preparePrimary(ctx context.Context, c *pgx.Conn) error {
	var major int
	var idle []string
	if err := c.QueryRow(ctx, `SELECT current_setting('server_version_num')::int / 10000,
		(SELECT coalesce(array_agg(slot_name::text), '{}') FROM pg_replication_slots WHERE slot_type = 'physical' AND NOT active)`).Scan(&major, &idle); err != nil {
		return fmt.Errorf("query Postgres on %s: %w", a.upstream.Node, err)
	}
	if major != a.Major {
		return fmt.Errorf("the cluster runs PostgreSQL %d, but %s contains version %d: install PostgreSQL %d or correct postgres.bin", major, a.BinDir, a.Major, major)
	}
	for _, slot := range idle {
		if m, ours := pgname.ParseSlot(slot); ours && m.Node == a.Self && slot != a.oldSlot {
			if err := a.peers.DropSlot(ctx, a.upstream.at, a.upstream.cred, slot); err != nil {
				return fmt.Errorf("drop slot %s of an interrupted clone: %w", slot, err)
			}
		}
	}
	return nil
}

// planLayout places the tablespaces of the server that c is connected to.
func (a *attempt) planLayout(ctx context.Context, c *pgx.Conn) error {
	var tablespaces []staging.Placement
	var x staging.Placement
	rows, _ := c.Query(ctx, "SELECT oid, pg_tablespace_location(oid) FROM pg_tablespace WHERE pg_tablespace_location(oid) LIKE '/%'")
	_, err := pgx.ForEachRow(rows, []any{&x.OID, &x.Source}, func() error { tablespaces = append(tablespaces, x); return nil })
	if err != nil {
		return fmt.Errorf("list tablespaces: %w", err)
	}
	for i := range tablespaces {
		x := &tablespaces[i]
		if c.QueryRow(ctx, "SELECT coalesce(pg_tablespace_size($1::oid), 0)", x.OID).Scan(&x.Size) != nil {
			x.Size = -1
		}
	}
	a.layout, err = a.staging.PlanLayout(tablespaces, a.facts.Resumes())
	return err
}

// walRate returns the bytes per second that a primary has written since its last checkpoint, or 0.
// A short time counts as a minute, so that one burst is not taken for the rule.
func walRate(ctx context.Context, c *pgx.Conn) (rate int64) {
	_ = c.QueryRow(ctx, `SELECT ((pg_current_wal_lsn() - redo_lsn) / greatest(extract(epoch FROM now() - checkpoint_time), 60))::bigint
		FROM pg_control_checkpoint()`).Scan(&rate)
	return rate
}

// walDuringCopy estimates the WAL that a node stores while it copies size bytes. The upper bound
// keeps a bulk load, which will end, from refusing a clone that fits.
func walDuringCopy(size, rate int64) int64 {
	const copyRate = 200 << 20 // bytes per second
	return max(256<<20, size/20, min(size/copyRate*rate, size/2))
}

// reserveWAL draws the new incarnation. From here on the primary keeps the WAL that it will need.
func (a *attempt) reserveWAL(ctx context.Context) (err error) {
	if a.incarnation, err = datadir.NewIncarnation(); err != nil {
		return err
	}
	if err := a.peers.CreateSlot(ctx, a.upstream.at, a.upstream.cred, a.slotOf(a.incarnation)); err != nil {
		return fmt.Errorf("create replication slot on %s: %w", a.upstream.Node, err)
	}
	a.setCloneProgress(&api.Copy{From: a.source.Node})
	a.deferred = append(a.deferred, func() { a.setCloneProgress(nil) })
	return nil
}

// dropSlot works even if the agent is stopping. Otherwise the slot would stay until the next clone.
func (a *attempt) dropSlot(ctx context.Context, slot string) {
	if err := a.peers.DropSlot(context.WithoutCancel(ctx), a.upstream.at, a.upstream.cred, slot); err != nil {
		a.Log.Info("cannot drop unused replication slot on upstream", "slot", slot, "error", err)
	}
}

// baseBackup takes a flushed base backup into the staging area. WAL streams through the new slot, so the
// upstream can release it as the backup proceeds. A standby provides a temporary slot instead.
func (a *attempt) baseBackup(ctx context.Context) error {
	if err := a.MakeDir(a.staging.NewDir(), 0o700); err != nil {
		return err
	}
	dir, err := a.peers.WriteToolCredential(a.source.cred, "clone")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	args := []string{"-D", a.staging.NewDir(), "-c", "fast", "-X", "stream", "--progress", "--no-clean", "--no-password", "-d", a.peers.ToolConninfo(a.source.at, dir, pgname.RoleReplication, "replication", "clone")}
	if !a.fromStandby() {
		args = append(args, "--slot", a.slotOf(a.incarnation))
	}
	if err := a.staging.MakeStages(a.layout); err != nil {
		return err
	}
	if a.layout.WAL.Dir != "" {
		args = append(args, "--waldir="+a.layout.WAL.Dir)
	}
	escape := strings.NewReplacer("=", `\=`, `\`, `\\`)
	for _, x := range a.layout.Tablespaces {
		args = append(args, "--tablespace-mapping="+escape.Replace(x.Source)+"="+escape.Replace(x.Dir))
	}
	cmd := a.Command(ctx, "pg_basebackup", args...)
	cmd.Dir = dir
	said := &progress{tell: func(done, total int64) { a.setCloneProgress(&api.Copy{From: a.source.Node, Done: done, Total: total}) }}
	cmd.Stderr = said
	if err := pgenv.Run(cmd); err != nil {
		return pgenv.ToolError(cmd, err, said.messages())
	}
	for _, m := range skippedFile.FindAllStringSubmatch(said.messages(), -1) {
		if filepath.IsAbs(m[1]) || postgres.HoldsData(m[1]) { // only a tablespace has absolute paths
			return fmt.Errorf("%s is a symbolic link on %s, and a clone would lack its files: move them back", m[1], a.source.Node)
		}
	}
	return nil
}

// skippedFile matches the warning after which pg_basebackup still reports success.
var skippedFile = regexp.MustCompile(`skipping special file "(.*)"`)
