package postgres

// SessionSQL is an expression over pg_stat_activity that says whose session it is. It uses the columns
// of SessionColumns, and never the query, whose text may hold secrets.
const SessionSQL = `format('role %I in database %I (application %s, from %s)', usename, datname,
	coalesce(nullif(application_name, ''), 'unnamed'), coalesce(host(client_addr), 'the local socket'))`

// SessionColumns groups the sessions for which SessionSQL is the same.
const SessionColumns = "usename, datname, application_name, client_addr"
