package pool

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
)

// lasting are the settings that ALTER ROLE and ALTER DATABASE must not change in an open session:
// those that Postgres reports and a client can set. Drivers may read them only at the login.
var lasting = []string{"application_name", "client_encoding", "datestyle", "default_transaction_read_only", "intervalstyle",
	"scram_iterations", "search_path", "standard_conforming_strings", "timezone"}

// lastingSQL lists them as inspectSQL does. The middle column is true if a reload must not change the
// value: a role or a database has set it, or it is client_encoding.
var lastingSQL = `SELECT pg_catalog.encode(pg_catalog.convert_to(pg_catalog.lower(name), 'SQL_ASCII'), 'hex'),
	name = 'client_encoding' OR source IN ('global', 'database', 'user', 'database user'),
	pg_catalog.encode(pg_catalog.convert_to(setting, pg_catalog.getdatabaseencoding()), 'hex')
FROM pg_catalog.pg_show_all_settings() WHERE pg_catalog.lower(name) = ANY ('{` + strings.Join(lasting, ",") + `}')`

// defaultsSQL describes what Postgres reads only at a login. That includes whether the user may take its default role.
const defaultsSQL = `WITH own AS (SELECT s.* FROM pg_catalog.pg_db_role_setting s
	WHERE setrole IN (0, (SELECT oid FROM pg_catalog.pg_roles WHERE rolname = SESSION_USER))
	AND setdatabase IN (0, (SELECT oid FROM pg_catalog.pg_database WHERE datname = pg_catalog.current_database())))
SELECT pg_catalog.concat((SELECT oid FROM pg_catalog.pg_roles WHERE rolname = SESSION_USER), ' ', EXTRACT(epoch FROM pg_catalog.pg_conf_load_time()),
	ARRAY(SELECT own::pg_catalog.text FROM own ORDER BY 1),
	ARRAY(SELECT r.oid FROM own, pg_catalog.unnest(setconfig) c, pg_catalog.pg_roles r
		WHERE c LIKE 'role=%' AND rolname = pg_catalog.substr(c, 6)::pg_catalog.name AND pg_catalog.pg_has_role(SESSION_USER, r.oid,
			CASE WHEN pg_catalog.current_setting('server_version_num')::int < 160000 THEN 'MEMBER' ELSE 'SET' END) ORDER BY 1))`

// describeLogin records what this login has fixed for the session. Postgres warns about each default
// that it cannot apply. A backend with another description must not serve a new session.
func (b *backend) describeLogin() error {
	rows, err := b.read(defaultsSQL)
	if e, refused := errors.AsType[*sqlError](err); refused && e.SeverityUnlocalized == "ERROR" { // the role cannot read the catalog, so assume a change
		rows, err = [][]string{{time.Now().String()}}, nil
	}
	b.defaults = fmt.Sprintf("%s %q %q", b.database, rows, b.warnings)
	return err
}

// readDefaults records the lasting settings of a backend that has just logged in.
func (b *backend) readDefaults() error {
	rows, err := b.read(lastingSQL)
	if e, refused := errors.AsType[*sqlError](err); refused && e.SeverityUnlocalized == "ERROR" { // so assume that the role sets them all
		b.initial = settings{}
		for name, value := range b.status {
			if name = strings.ToLower(name); slices.Contains(lasting, name) {
				b.initial[name] = value
			}
		}
		b.fixed = b.initial
		return nil
	}
	b.initial, _ = parseSettings(rows)
	b.fixed, _ = parseSettings(slices.DeleteFunc(rows, func(row []string) bool { return len(row) != 3 || row[1] != "t" }))
	return err
}

// keepInitial treats the client's values from its login as startup options, where a backend has a
// role's or a database's default instead. The others still follow a reload of the configuration.
func (c *client) keepInitial(fixed settings) {
	if c.pool.o.Shared { // they would reach other clients; see login
		return
	}
	added := settings{}
	for name := range fixed {
		value, known := c.initial[name]
		if _, kept := c.startup[name]; known && !kept {
			c.startup[name], added[name] = value, value
		}
	}
	if len(added) > 0 {
		maps.Copy(added, c.settings)
		c.setSettings(added)
	}
}
