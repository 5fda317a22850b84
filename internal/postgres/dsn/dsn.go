// Package dsn writes connection strings for a cluster's members or its proxy, in the forms
// that drivers read. Passwords never stand in them.
package dsn

import (
	"cmp"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strings"
)

// Host is where one member's Postgres listens.
type Host struct {
	Name    string // of the node
	Address string // host:port
	Reader  bool   // never promoted by itself: named last
	Primary bool   // as far as is known: named first
}

// Options of a connection string.
type Options struct {
	Hosts    []Host
	Proxy    *Proxy // replaces Hosts, Replica and FastFailover
	User     string
	Database string
	SSLMode  string // as libpq has it; empty: require
	// ChannelBinding makes a SCRAM login prove that nobody intercepts TLS, where the driver and the
	// port can. It applies to SSLMode require, which does not verify the certificate.
	ChannelBinding bool
	// Replica asks for a standby, if there is one that answers, instead of the primary.
	Replica bool
	// FastFailover adds timeouts that detect a dead host quickly. They also end a COPY
	// that the server does not read for a second, and JDBC statements longer than 30 s.
	FastFailover bool
}

// Form is one driver's way to write it.
type Form string

// The forms.
const (
	Libpq   Form = "libpq"
	PGX     Form = "pgx"
	JDBC    Form = "jdbc"
	Psycopg Form = "psycopg"
	Django  Form = "django"

	SQLAlchemy Form = "sqlalchemy"
	Asyncpg    Form = "asyncpg"
	Rails      Form = "rails"
	Node       Form = "node" // needs a proxy, or a cluster of one
)

// Forms are all of them, in the order in which they are shown.
func Forms() []Form {
	return []Form{Libpq, PGX, JDBC, Psycopg, Django, SQLAlchemy, Asyncpg, Rails, Node}
}

// String writes the connection string of one form.
func String(f Form, o Options) (string, error) {
	if o.Proxy != nil {
		o.Hosts = []Host{{Name: "the proxy", Address: o.Proxy.Address}}
	}
	for _, h := range o.Hosts {
		if _, _, err := net.SplitHostPort(h.Address); err != nil {
			return "", fmt.Errorf("address of %s: %w", h.Name, err)
		}
	}
	if len(o.Hosts) == 0 {
		return "", fmt.Errorf("a connection string needs a member that runs Postgres")
	}
	o.SSLMode = cmp.Or(o.SSLMode, "require")
	o.Hosts = slices.Clone(o.Hosts)
	slices.SortStableFunc(o.Hosts, func(a, b Host) int { return a.rank(o.Replica) - b.rank(o.Replica) })
	switch f {
	case Libpq, Psycopg:
		return o.url("postgresql", o.libpq()), nil
	case PGX:
		return o.url("postgres", o.pgx()), nil
	case JDBC:
		return o.jdbc(), nil
	case Django:
		return o.django(), nil
	case SQLAlchemy:
		return o.sqlAlchemyURL(), nil
	case Asyncpg:
		o.ChannelBinding = false // it would send the parameter to the server
		return o.url("postgresql", o.attrs()), nil
	case Rails:
		return o.rails(), nil
	case Node:
		return o.nodeURL()
	}
	return "", fmt.Errorf("unknown driver %q: use one of %s", f, Names())
}

// Names lists the forms for messages.
func Names() string {
	var s []string
	for _, f := range Forms() {
		s = append(s, string(f))
	}
	return strings.Join(s, ", ")
}

// rank orders hosts: whoever is likely to be wanted comes first, since a driver
// asks them one after the other.
func (h Host) rank(replica bool) int {
	switch {
	case replica && h.Primary:
		return 3
	case replica && h.Reader:
		return 0
	case !replica && h.Primary:
		return 0
	case !replica && h.Reader:
		return 3
	}
	return 1
}

type pair struct{ key, value string }

// attrs says which of the hosts is wanted, and how.
func (o Options) attrs() []pair {
	if o.Proxy != nil {
		return o.tls("channel_binding")
	}
	want := "read-write"
	if o.Replica {
		want = "prefer-standby"
	}
	return append([]pair{{"target_session_attrs", want}}, o.tls("channel_binding")...)
}

// Binds reports whether the strings ask for channel binding.
func (o Options) Binds() bool {
	portCan := o.Proxy == nil || !o.Proxy.Pooled || o.Proxy.ChannelBinding
	return o.ChannelBinding && portCan && cmp.Or(o.SSLMode, "require") == "require"
}

// tls takes the driver's name for channel binding.
func (o Options) tls(binding string) []pair {
	if o.Binds() {
		return []pair{{"sslmode", o.SSLMode}, {binding, "require"}}
	}
	return []pair{{"sslmode", o.SSLMode}}
}

func (o Options) libpq() []pair {
	if o.Proxy != nil {
		return o.attrs()
	}
	return append(o.attrs(), o.libpqTimeouts()...)
}

func (o Options) pgx() []pair {
	switch {
	case o.Proxy == nil:
		return append(o.attrs(), pair{"connect_timeout", o.connectSeconds()})
	case o.Proxy.unprepared():
		return append(o.attrs(), pair{"default_query_exec_mode", "exec"})
	}
	return o.attrs()
}

// connectSeconds is the time that pgx and JDBC give each host.
func (o Options) connectSeconds() string {
	if o.FastFailover {
		return "1"
	}
	return "2"
}

// libpqTimeouts leaves out tcp_user_timeout by default, because Linux applies it to a live
// server that is not reading, too. The kernel answers keepalives however busy Postgres is.
func (o Options) libpqTimeouts() []pair {
	connect := pair{"connect_timeout", "2"} // the minimum before libpq 17
	if o.FastFailover {
		return []pair{connect, {"tcp_user_timeout", "1000"}, {"keepalives_idle", "5"}, {"keepalives_interval", "1"}, {"keepalives_count", "3"}}
	}
	return []pair{connect, {"keepalives_idle", "2"}, {"keepalives_interval", "1"}, {"keepalives_count", "6"}}
}

// escape avoids +, which libpq does not read as a space.
func escape(s string) string { return strings.ReplaceAll(url.QueryEscape(s), "+", "%20") }

func query(pairs []pair) string {
	var s []string
	for _, p := range pairs {
		s = append(s, p.key+"="+escape(p.value))
	}
	return strings.Join(s, "&")
}

func (o Options) addresses() string {
	var s []string
	for _, h := range o.Hosts {
		s = append(s, h.Address)
	}
	return strings.Join(s, ",")
}

func (o Options) url(scheme string, pairs []pair) string {
	return o.urlWithPath(scheme, escape(o.Database), pairs)
}

func (o Options) urlWithPath(scheme, path string, pairs []pair) string {
	return scheme + "://" + escape(o.User) + "@" + o.addresses() + "/" + path + "?" + query(pairs)
}

func (o Options) jdbc() string {
	want := "primary"
	if o.Replica {
		want = "preferSecondary"
	}
	tls := o.tls("channelBinding")
	pairs := slices.Concat([]pair{{"user", o.User}, {"targetServerType", want}}, tls,
		[]pair{{"connectTimeout", o.connectSeconds()}, {"hostRecheckSeconds", "1"}, {"tcpKeepAlive", "true"}})
	if o.Proxy != nil {
		pairs = append([]pair{{"user", o.User}}, tls...)
	} else if o.FastFailover {
		pairs = append(pairs, pair{"socketTimeout", "30"})
	}
	if o.Proxy.unprepared() {
		pairs = append(pairs, pair{"prepareThreshold", "0"})
	}
	return "jdbc:postgresql://" + o.addresses() + "/" + escape(o.Database) + "?" + query(pairs)
}

// django is the entry of DATABASES. Host and port are lists here too.
func (o Options) django() string {
	hosts, ports := o.hostsAndPorts()
	var b strings.Builder
	line := func(indent int, key, value string) {
		fmt.Fprintf(&b, "%s%s: %s,\n", strings.Repeat(" ", 4*indent), quote(key), value)
	}
	b.WriteString("DATABASES = {\n    \"default\": {\n")
	line(2, "ENGINE", quote("django.db.backends.postgresql"))
	line(2, "NAME", quote(o.Database))
	line(2, "USER", quote(o.User))
	line(2, "PASSWORD", "os.environ[\"PGPASSWORD\"]")
	line(2, "HOST", quote(hosts))
	line(2, "PORT", quote(ports))
	line(2, "CONN_MAX_AGE", "600")
	line(2, "CONN_HEALTH_CHECKS", "True")
	if o.Proxy != nil && o.Proxy.Pooled {
		line(2, "DISABLE_SERVER_SIDE_CURSORS", "True")
	}
	b.WriteString("        \"OPTIONS\": {\n")
	for _, p := range o.libpq() {
		v := p.value
		if strings.Trim(v, "0123456789") != "" {
			v = quote(v)
		}
		line(3, p.key, v)
	}
	b.WriteString("        },\n    },\n}")
	return b.String()
}

// quote writes a Python string.
func quote(s string) string {
	var b strings.Builder
	b.WriteByte('"')
	for _, r := range s {
		switch {
		case r == '"' || r == '\\':
			b.WriteString("\\" + string(r))
		case r < ' ':
			fmt.Fprintf(&b, "\\x%02x", r)
		default:
			b.WriteRune(r)
		}
	}
	return b.String() + `"`
}
