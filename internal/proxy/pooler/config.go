package pooler

import (
	"fmt"
	"maps"
	"net"
	"path/filepath"
	"slices"
	"strings"
)

const (
	iniFile   = "pgbouncer.ini"
	usersFile = "users.txt"
	certFile  = "server.crt"
	keyFile   = "server.key"
	// upstreamPort only names the Unix socket on which PgBouncer reaches the proxy.
	upstreamPort = 5432
)

// ini renders PgBouncer's configuration.
//
// To drain, server_lifetime = 0 closes each server connection as its transaction ends, while the
// proxy holds the new ones. PAUSE and RECONNECT would abort a login in progress, after which
// PgBouncer rejects clients. For the same reason a held login has no timeout.
func (p *Pooler) ini(draining bool) string {
	host, port, _ := net.SplitHostPort(p.o.Listen)
	lifetime, tlsMode := 3600, "require"
	if draining {
		lifetime = 0
	}
	if ip := net.ParseIP(host); host == "localhost" || ip != nil && ip.IsLoopback() {
		tlsMode = "allow"
	}
	if net.ParseIP(host).IsUnspecified() {
		host = "*" // both address families, as on the proxy's own ports
	}
	text := fmt.Sprintf(`; Written by holdfast proxy: changes here are lost.
[databases]
* = host=%s port=%d

[pgbouncer]
listen_addr = %s
listen_port = %s
listen_backlog = 4096
unix_socket_dir =
auth_type = scram-sha-256
auth_file = %s
client_tls_sslmode = %s
client_tls_cert_file = %s
client_tls_key_file = %s
; Without a CA file, PgBouncer needs the system's, which a container may lack. Clients use passwords.
client_tls_ca_file = %s
server_tls_sslmode = disable
pool_mode = transaction
default_pool_size = %d
max_client_conn = %d
ignore_startup_parameters = extra_float_digits
client_login_timeout = %g
query_wait_timeout = %g
server_connect_timeout = 0
server_login_retry = 0.1
server_lifetime = %d
log_connections = 0
log_disconnections = 0
log_stats = 0
`, p.dir, upstreamPort, host, port, filepath.Join(p.dir, usersFile), tlsMode, filepath.Join(p.dir, certFile), filepath.Join(p.dir, keyFile),
		filepath.Join(p.dir, certFile), p.o.PoolSize, p.o.MaxClients, p.o.Wait.Seconds(), p.o.Wait.Seconds(), lifetime)
	if p.Info.PreparedStatements {
		text += "max_prepared_statements = 200\n"
	}
	return text
}

// users renders auth_file. Its syntax has no way to write a line break.
func users(verifiers map[string]string) string {
	quote := func(s string) string { return `"` + strings.ReplaceAll(s, `"`, `""`) + `"` }
	var b strings.Builder
	for _, role := range slices.Sorted(maps.Keys(verifiers)) {
		if verifier := verifiers[role]; strings.HasPrefix(verifier, "SCRAM-SHA-256$") && !strings.ContainsAny(role+verifier, "\n\r\x00") {
			b.WriteString(quote(role) + " " + quote(verifier) + "\n")
		}
	}
	return b.String()
}
