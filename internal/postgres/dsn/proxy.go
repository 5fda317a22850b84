package dsn

import (
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
)

// Proxy is a port of `holdfast proxy`. It follows the primary, so its strings need no timeouts.
type Proxy struct {
	Address string // host:port
	Pooled  bool
	// PreparedStatements says that the pooler supports named prepared statements.
	PreparedStatements bool
	// Isolated says that each client of the pool keeps its own session state, as on a direct connection.
	Isolated bool
	// ChannelBinding says that the pool supports it. Other ports always do.
	ChannelBinding bool
}

// unprepared reports whether drivers must not use named prepared statements.
func (p *Proxy) unprepared() bool { return p != nil && p.Pooled && !p.PreparedStatements }

// shared reports whether clients must not rely on session state.
func (p *Proxy) shared() bool { return p != nil && p.Pooled && !p.Isolated }

// Hint returns what the application's code must do besides using the string, or "".
func Hint(f Form, o Options) string {
	switch {
	case f == PGX && o.Binds():
		return "needs pgx 5.9 or later, or --channel-binding=false"
	case f == Asyncpg && o.Proxy == nil:
		return "needs asyncpg 0.28 or later"
	case f == Asyncpg && o.Proxy.unprepared():
		return "pass statement_cache_size=0"
	case f == Psycopg && o.Proxy == nil && len(o.Hosts) > 1:
		return "needs psycopg2, or psycopg 3.1.13 or later; an earlier 3.x stops at a dead host, so give it the proxy"
	case f == Psycopg && o.Proxy.unprepared():
		return "with psycopg 3, pass prepare_threshold=None"
	case f == Psycopg && o.Proxy.shared():
		return "with psycopg 3 before 3.2, or libpq before 17, pass prepare_threshold=None"
	}
	return ""
}

// nodeURL translates sslmode: node-postgres verifies the certificate in every mode but no-verify.
func (o Options) nodeURL() (string, error) {
	if len(o.Hosts) > 1 {
		return "", fmt.Errorf("node-postgres takes one host only: run `holdfast proxy` and use --proxy")
	}
	mode := o.SSLMode
	if mode == "allow" || mode == "prefer" || mode == "require" {
		mode = "no-verify"
	}
	// It reads the path with decodeURI, which leaves reserved characters escaped.
	segments := strings.Split(o.Database, "/")
	if strings.ContainsAny(o.Database, "?#") || slices.Contains(segments, ".") || slices.Contains(segments, "..") {
		return "", fmt.Errorf("node-postgres cannot read the database name %q from a URL: pass host, port, user and database as options", o.Database)
	}
	path := strings.NewReplacer("%24", "$", "%26", "&", "%2B", "+", "%2C", ",", "%2F", "/", "%3A", ":", "%3B", ";", "%3D", "=", "%40", "@").Replace(escape(o.Database))
	return o.urlWithPath("postgresql", path, []pair{{"sslmode", mode}}), nil
}

// sqlAlchemyURL names several hosts in the query, because SQLAlchemy's URLs take only one.
func (o Options) sqlAlchemyURL() string {
	const scheme = "postgresql+psycopg2"
	path, pairs := o.Database, o.libpq()
	if escape(path) != path { // before 2.1, SQLAlchemy does not decode the path
		path, pairs = "", append([]pair{{"dbname", path}}, pairs...)
	}
	if o.Proxy != nil {
		return o.urlWithPath(scheme, path, pairs)
	}
	hosts, ports := o.hostsAndPorts()
	pairs = append([]pair{{"host", hosts}, {"port", ports}}, pairs...)
	return scheme + "://" + escape(o.User) + "@/" + path + "?" + strings.ReplaceAll(query(pairs), "%2C", ",")
}

// hostsAndPorts returns libpq's two lists. String has checked the addresses.
func (o Options) hostsAndPorts() (hosts, ports string) {
	for _, h := range o.Hosts {
		host, port, _ := net.SplitHostPort(h.Address)
		hosts, ports = hosts+","+host, ports+","+port
	}
	return hosts[1:], ports[1:]
}

// rails is the entry of config/database.yml.
func (o Options) rails() string {
	text := func(s string) string { return strings.ReplaceAll(strconv.Quote(s), "<%", "<%%") } // the file is an ERB template
	hosts, ports := o.hostsAndPorts()
	lines := []string{"production:", "adapter: postgresql", "host: " + text(hosts), "port: " + text(ports), "database: " + text(o.Database),
		"username: " + text(o.User), `password: <%= ENV["PGPASSWORD"].to_json %>`}
	for _, p := range o.libpq() {
		lines = append(lines, p.key+": "+p.value)
	}
	if o.Proxy.shared() { // Rails drops its statements with DEALLOCATE, which PgBouncer alone does not support
		lines = append(lines, "prepared_statements: false", "advisory_locks: false")
	}
	return strings.Join(lines, "\n  ")
}
