package pooler

import (
	"fmt"
	"path/filepath"
	"time"
)

const (
	iniFile = "pgbouncer.ini"
	// listenDir is the only directory that PgBouncer can write to.
	listenDir = "listen"
	// socketFile is the name of both sockets: the proxy's, and PgBouncer's in listenDir.
	socketFile = ".s.PGSQL.5432"
	// backstop lets the proxy end a waiting client first, because it knows the reason.
	backstop = 5 * time.Second
)

// ini renders PgBouncer's configuration, which never changes. Only the proxy can reach PgBouncer, and
// it authenticates the clients. PgBouncer must send no query of its own, except to set application_name.
func (p *Pooler) ini() string {
	text := fmt.Sprintf(`; Written by holdfast proxy: changes here are lost.
[databases]
* = host=%s port=5432 user=holdfast

[pgbouncer]
listen_port = 5432
listen_backlog = 4096
unix_socket_dir = %s
auth_type = any
server_tls_sslmode = disable
pool_mode = transaction
default_pool_size = %d
max_client_conn = %d
query_wait_timeout = %g
server_check_query =
server_login_retry = 0.1
autodb_idle_timeout = 60
log_connections = 0
log_disconnections = 0
log_stats = 0
`, p.dir, filepath.Join(p.dir, listenDir), p.o.PoolSize, 2*p.o.MaxClients+16, (p.o.Wait + backstop).Seconds())
	if p.minor >= 21 { // the proxy prepares statements again itself, for each client apart
		text += "max_prepared_statements = 0\n"
	}
	return text
}
