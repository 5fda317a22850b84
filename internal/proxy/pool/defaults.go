package pool

import (
	"errors"
	"maps"
	"slices"
	"strings"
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

// readDefaults records the lasting settings of a backend that has just logged in.
func (b *backend) readDefaults() error {
	rows, err := b.query(lastingSQL)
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
