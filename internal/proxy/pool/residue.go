package pool

import (
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
)

// residue is what a client has left in a backend, according to Postgres. A function or a trigger can
// leave any of it without a hint in the client's SQL.
type residue int

const (
	unknown    residue = iota
	resettable         // another client can have the backend after a reset
	held               // the owner still needs the backend
	indelible          // a reset would not remove it, or the backend has failed
)

// holdsSQL is true if the session holds something that cannot move. It reads the functions behind
// pg_cursors, pg_prepared_statements and pg_locks, which are cheaper to plan.
const holdsSQL = `EXISTS (SELECT FROM pg_catalog.pg_listening_channels())
	OR EXISTS (SELECT FROM pg_catalog.pg_cursor() WHERE is_holdable)
	OR EXISTS (SELECT FROM pg_catalog.pg_prepared_statement() WHERE from_sql)
	OR EXISTS (SELECT FROM pg_catalog.pg_depend WHERE refclassid = 'pg_catalog.pg_namespace'::pg_catalog.regclass AND refobjid = pg_catalog.pg_my_temp_schema())
	OR EXISTS (SELECT FROM pg_catalog.pg_lock_status() WHERE locktype = 'advisory' AND pid = pg_catalog.pg_backend_pid())`

// memorySQL lists what may have state in the backend's memory. Once a backend has used a temporary
// table, its temp_buffers cannot change. The third column tells its rows from those of inspectSQL.
const memorySQL = `SELECT 'temporary', '', 0 WHERE pg_catalog.pg_my_temp_schema() <> 0
UNION ALL SELECT extname::pg_catalog.text, extnamespace::pg_catalog.regnamespace::pg_catalog.text, 0 FROM pg_catalog.pg_extension
	WHERE extname = ANY ('{dblink,isn,plperl,plperlu,plpython3u,pltcl,pltclu,plv8,plr,pllua,orafce,pg_variables}')`

// findResidue asks Postgres, unless it has since the backend's last transaction.
func (b *backend) findResidue() residue {
	if b.residue == unknown {
		b.residue = b.askResidue()
	}
	return b.residue
}

// askResidue also saves the owner's settings. The owner cannot begin a transaction meanwhile: see idleEntry.
func (b *backend) askResidue() residue {
	if b.owner == nil || b.group.pool.o.Shared {
		return resettable
	}
	rows, err := b.read(inspectSQL(b.owner.custom) + "; " + memorySQL)
	if e, refused := errors.AsType[*sqlError](err); refused && e.SeverityUnlocalized == "ERROR" { // the owner's role may lack a right
		return held
	} else if err != nil {
		return indelible
	}
	isMemory := func(row []string) bool { return len(row) == 3 }
	now, holds := parseSettings(slices.DeleteFunc(slices.Clone(rows), isMemory))
	if holds {
		return held
	}
	all := maps.Clone(b.owner.startup)
	maps.Copy(all, now)
	b.owner.setSettings(all)
	found, questions := resettable, []string{}
	b.cleanup = ""
	for _, row := range rows {
		if !isMemory(row) {
			continue
		}
		switch schema := row[1]; row[0] {
		case "dblink": // it does not list its unnamed connection
			questions = append(questions, "SELECT 1 WHERE "+schema+".dblink_get_connections() IS NOT NULL")
			tag := "$x" + rand.Text() + "$"
			b.cleanup = "DO " + tag + "BEGIN PERFORM " + schema + ".dblink_disconnect(); EXCEPTION WHEN connection_does_not_exist THEN END" + tag + "; "
		case "isn":
			questions = append(questions, "SELECT 1 WHERE "+schema+".isn_weak()")
		default:
			found = indelible
		}
	}
	if rows, err = b.query(questions...); len(rows) > 0 {
		return held
	} else if err != nil {
		return indelible
	}
	return found
}

// resetSQL follows DISCARD ALL, which leaves the seed of random().
func (b *backend) resetSQL() string {
	var seed [8]byte
	_, _ = rand.Read(seed[:])
	return fmt.Sprintf("%sSET seed = %.17f; ", b.cleanup, float64(int64(binary.BigEndian.Uint64(seed[:])))/math.MaxInt64)
}
