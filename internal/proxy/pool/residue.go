package pool

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"

	"github.com/jackc/pgx/v5/pgproto3"
)

// holdsSQL is true if the session holds something that cannot move. It reads the functions behind
// pg_cursors, pg_prepared_statements and pg_locks, which are cheaper to plan.
const holdsSQL = `EXISTS (SELECT FROM pg_catalog.pg_listening_channels())
	OR EXISTS (SELECT FROM pg_catalog.pg_cursor() WHERE is_holdable)
	OR EXISTS (SELECT FROM pg_catalog.pg_prepared_statement() WHERE from_sql)
	OR EXISTS (SELECT FROM pg_catalog.pg_depend WHERE refclassid = 'pg_catalog.pg_namespace'::pg_catalog.regclass AND refobjid = pg_catalog.pg_my_temp_schema())
	OR EXISTS (SELECT FROM pg_catalog.pg_lock_status() WHERE locktype = 'advisory' AND pid = pg_catalog.pg_backend_pid())`

// residueSQL lists what the session holds, and what may have state in the backend's memory. Once a
// backend has used a temporary table, its temp_buffers cannot change.
var residueSQL = `/* holdfast's pool inspects this session */ SELECT 'holds', '' WHERE ` + holdsSQL + `
UNION ALL SELECT 'locks', '' WHERE EXISTS (SELECT FROM pg_catalog.pg_lock_status() WHERE locktype = 'advisory' AND pid = pg_catalog.pg_backend_pid())
UNION ALL SELECT 'temporary', '' WHERE pg_catalog.pg_my_temp_schema() <> 0
UNION ALL SELECT extname::pg_catalog.text, extnamespace::pg_catalog.regnamespace::pg_catalog.text FROM pg_catalog.pg_extension
	WHERE extname = ANY ('{dblink,isn,plperl,plperlu,plpython3u,pltcl,pltclu,plv8,plr,pllua,orafce,pg_variables}')`

// isSuspect reports whether the owner may have changed its session since the last inspection.
func (b *backend) isSuspect() bool {
	if b.owner == nil || b.scanned == nil {
		return false
	}
	return b.owner.ledger.dirty || !b.group.pool.o.Shared && (b.scanned.anywhere || b.scanned != b.group.watch.current.Load())
}

// settle brings the owner's settings, b.pinned and b.indelible up to date. It inspects the session only
// if that may have changed.
func (b *backend) settle() {
	if b.owner == nil || b.scanned == nil {
		return
	}
	var names []string
	holdsLock := false
	if !b.group.pool.o.Shared {
		var now *catalog
		now, holdsLock = b.group.watch.check(b, b.idleSince)
		names = slices.Concat(now.names, b.scanned.names)
	}
	if holdsLock || b.pinned || b.isSuspect() {
		if err := b.inspect(names); b.dead.Load() {
			b.owner.ledger.dirty = true
			return
		} else if err != nil { // the owner's role may lack a right
			b.pinned = true
			b.group.pool.o.Log.Warn("cannot inspect a pooled session, so it keeps its server connection", "role", b.group.role, "error", err)
		}
	}
	b.scanned, b.owner.ledger.dirty = nil, false
}

// inspect asks Postgres what the owner has set and left, also in the given custom settings.
func (b *backend) inspect(custom []string) error {
	c := b.owner
	l := &c.ledger
	baseline := c.login.baseline(b.login)
	custom = slices.Concat(custom, l.names, c.settings.customNames(), baseline.customNames())
	r := b.query(customSQL(custom), sessionSQL(custom), residueSQL)
	if err := cmp.Or(r[0].err, r[1].err, r[2].err); err != nil {
		return err
	}
	now, lost := parseSettings(append(r[0].rows, r[1].rows...)), settings{}
	for name, value := range baseline { // RESET must return to these, and not to the backend's
		if got, ok := now[name]; !ok || l.wasReset(name, got) {
			lost[name], now[name] = value, value
		}
	}
	if now["role"] == "none" && c.login.role == "none" && b.login.role == "none" {
		delete(now, "role")
	}
	if len(lost) > 0 {
		if err := b.query(strings.Join(lost.restoreSQL(b.login.maySetConfig && now["role"] == ""), "; "))[0].err; err != nil {
			return err
		}
	}
	c.settings, l.sets, l.resets, l.names = now, false, nil, nil
	b.inspected, b.shortTimeout = true, now.hasShortTimeout()
	if path := cmp.Or(now["search_path"], c.login.initial["search_path"]); strings.HasPrefix(strings.TrimLeft(path, `" `), "pg_temp") { // any new table is temporary
		l.tainted = true
	}
	if b.group.pool.o.Shared {
		b.pinned = false
		return nil
	}
	return b.noteResidue(r[2].rows, l.tainted)
}

// noteResidue reads the rows of residueSQL.
func (b *backend) noteResidue(rows [][]string, pinned bool) error {
	var questions []string
	b.holdsLock = false
	for _, row := range rows {
		switch schema := row[1]; row[0] {
		case "holds":
			pinned = true
		case "locks":
			b.holdsLock = true
		case "dblink": // it does not list its unnamed connection
			questions = append(questions, "SELECT 1 WHERE "+schema+".dblink_get_connections() IS NOT NULL")
			b.cleanup = "DO " + constant("BEGIN PERFORM "+schema+".dblink_disconnect(); EXCEPTION WHEN connection_does_not_exist THEN END")
		case "isn":
			questions = append(questions, "SELECT 1 WHERE "+schema+".isn_weak()")
		default:
			b.indelible = true
		}
	}
	b.pinned = pinned
	if len(questions) == 0 {
		return nil
	}
	r := b.query(strings.Join(questions, " UNION ALL "))[0]
	b.pinned = pinned || len(r.rows) > 0
	return r.err
}

// sharedSettings replace the previous client's where there is no reset.
var sharedSettings = []string{"application_name", "client_encoding", "datestyle", "intervalstyle", "timezone", "standard_conforming_strings"}

// handOver returns the statements that replace the holder's state with c's, which may be nil. short
// reports whether a statement_timeout may well cancel them.
func (b *backend) handOver(c *client) (statements []string, short bool) {
	p, wanted := b.group.pool, settings{}
	short = b.login.initial.hasShortTimeout() || b.shortTimeout
	var restore []string
	switch {
	case b.holder == nil:
	case p.o.Shared:
		if len(b.prepared) > 0 {
			restore = append(restore, "DEALLOCATE ALL")
		}
		for _, name := range sharedSettings {
			if b.holder.login.options != c.options || b.inspected {
				wanted[name] = c.login.initial[name]
			}
		}
	default:
		p.resets.Add(1)
		statements = append(statements, "DISCARD ALL")
		if b.inspected {
			wanted["seed"] = strconv.FormatFloat(2*rand.Float64()-1, 'f', -1, 64) // DISCARD ALL leaves that of random()
		}
		if b.inspected && b.cleanup != "" {
			restore = append(restore, b.cleanup)
		}
	}
	if c != nil {
		maps.Copy(wanted, c.login.baseline(b.login))
		maps.Copy(wanted, c.settings)
	}
	if restore = append(restore, wanted.restoreSQL(b.login.maySetConfig)...); len(restore) > 0 {
		statements = slices.Concat(statements, []string{"BEGIN"}, restore, []string{"COMMIT"})
	}
	clear(b.prepared)
	b.holder, b.inspected, b.shortTimeout = c, false, wanted.hasShortTimeout()
	return statements, short || b.shortTimeout
}

// prepareFor gives the backend c's state, and that of a new session if c is nil. Unless it must wait,
// it only puts the statements ahead of the client's next message.
func (b *backend) prepareFor(c *client, wait bool) error {
	statements, short := b.handOver(c)
	var reset []byte
	for _, sql := range statements {
		reset = append(reset, encode(&pgproto3.Parse{Query: sql}, &pgproto3.Bind{}, &pgproto3.Execute{})...)
	}
	if reset != nil {
		reset = append(reset, encode(&pgproto3.Close{ObjectType: 'S'})...)
	}
	if reset != nil && (wait || short) {
		if err := b.roundTrip(append(reset, encode(&pgproto3.Sync{})...), 1)[0].err; err != nil {
			return fmt.Errorf("reset the server connection: %w", err)
		}
		reset = nil
	}
	if c != nil {
		c.sendAhead(b, reset)
	}
	return nil
}

// sendAhead puts a reset, which may be nil, and then a deferred BEGIN ahead of the client's next message.
//
// Both use the extended protocol and no Sync. If one fails, Postgres therefore skips all messages up to the
// client's first Sync, and awaitReset holds back the rest. The backend is then closed, which ends the session.
func (c *client) sendAhead(b *backend, reset []byte) {
	closes := 0
	if reset != nil {
		closes++
	}
	var begin []byte
	if c.beginDeferred {
		begin, closes = beginRequest, closes+closesInBegin
	}
	if closes == 0 {
		return
	}
	c.unconfirmed = b.expect(&exchange{last: '3', resets: reset != nil}, closes)
	_, _ = c.requests.Write(reset)
	_, _ = c.requests.Write(begin)
}
