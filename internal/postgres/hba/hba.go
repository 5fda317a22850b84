// Package hba validates users' pg_hba.conf rules without a server.
package hba

import (
	"fmt"
	"maps"
	"net"
	"regexp"
	"slices"
	"strings"
)

var ruleTypes = []string{"local", "host", "hostssl", "hostnossl", "hostgssenc", "hostnogssenc"}

// Check returns what is wrong with a rule and how to fix it. Both are empty for a valid rule.
func Check(line string) (why, fix string) {
	f, whole := ruleFields(line)
	switch {
	case strings.ContainsAny(line, "\n\r"):
		return "the rule spans several lines", "use one list entry per rule"
	case !whole:
		return "a quotation mark is not closed", `close it with "`
	case len(f) == 0:
		return "", ""
	case strings.HasPrefix(f[0], "include"):
		return "included files cannot be validated", "list the rules directly"
	case !slices.Contains(ruleTypes, f[0]):
		return fmt.Sprintf("%q is not a pg_hba.conf connection type", f[0]), "begin with local, host, hostssl or hostnossl"
	case len(f) < 4:
		return "the rule has too few fields", "specify type, database, user, address (except for local) and method"
	}
	for _, db := range strings.Split(strings.ToLower(f[1]), ",") {
		if !strings.HasPrefix(db, `"`) && strings.ReplaceAll(db, `"`, "") == "replication" {
			return "physical replication requires a cluster certificate, because any stream with a member's name could acknowledge commits",
				"remove the rule; pg_basebackup, pg_receivewal and barman connect to postgres.replication_port, and a logical subscriber needs a rule for its database, not for replication"
		}
	}
	if slices.ContainsFunc(strings.Split(f[1]+","+f[2], ","), func(s string) bool { return strings.HasPrefix(s, "@") }) {
		return "@file references cannot be validated", "list the names directly"
	}
	rest := f[3:]
	here := f[0] == "local"
	if !here {
		var bad string
		if rest, here, bad = ruleAddress(rest); bad != "" {
			return bad, "use a CIDR address (10.0.0.0/8, 192.168.1.7/32, fd00::/8), a host name, samehost, samenet or all"
		}
	}
	return checkMethod(f[0], rest, here)
}

// NeedsServer reports whether a rule has options or a regular expression, whose values Check does not judge.
func NeedsServer(line string) bool {
	f, _ := ruleFields(line)
	return len(f) > 3 && (strings.Contains(f[1]+f[2], "/") || strings.Contains(f[len(f)-1], "="))
}

// ruleFields splits a rule as Postgres does. Quotes are kept and protect spaces and commas, a
// comma-separated list is one field, and # starts a comment.
func ruleFields(line string) (fields []string, whole bool) {
	var b strings.Builder
	quoted := false
	end := func() {
		if b.Len() > 0 {
			fields = append(fields, b.String())
			b.Reset()
		}
	}
	for _, r := range line {
		switch {
		case r == '"':
			quoted = !quoted
			b.WriteRune(r)
		case quoted:
			b.WriteRune(r)
		case r == '#':
			end()
			return fields, true
		case r == ' ' || r == '\t' || r == '\r' || r == '\n':
			if !strings.HasSuffix(b.String(), ",") {
				end()
			}
		default:
			b.WriteRune(r)
		}
	}
	end()
	return fields, !quoted
}

var (
	hostName   = regexp.MustCompile(`^\.?[A-Za-z0-9_]([A-Za-z0-9_.-]*[A-Za-z0-9_])?$`)
	onlyDigits = regexp.MustCompile(`^[0-9.]+$`)
)

// ruleAddress consumes the address and optional mask at the start of f. here reports whether
// only this host matches.
func ruleAddress(f []string) (rest []string, here bool, bad string) {
	a := strings.Trim(f[0], `"`)
	switch {
	case slices.Contains([]string{"all", "samenet"}, a):
		return f[1:], false, ""
	case a == "samehost" || a == "localhost":
		return f[1:], true, ""
	case strings.Contains(a, "/"):
		_, network, err := net.ParseCIDR(a)
		if err != nil {
			return nil, false, fmt.Sprintf("%q is not a valid CIDR address", a)
		}
		ones, _ := network.Mask.Size()
		return f[1:], network.IP.IsLoopback() && ones >= 8, ""
	}
	ip := net.ParseIP(a)
	if ip == nil {
		if !hostName.MatchString(a) || onlyDigits.MatchString(a) {
			return nil, false, fmt.Sprintf("%q is not a valid address", a)
		}
		return f[1:], false, ""
	}
	mask := net.ParseIP(field(f, 1))
	if mask == nil || (mask.To4() == nil) != (ip.To4() == nil) {
		return nil, false, fmt.Sprintf("%q needs a prefix length or a netmask", a)
	}
	bits := mask.To4()
	if bits == nil {
		bits = mask.To16()
	}
	ones, size := net.IPMask(bits).Size()
	if size == 0 {
		return nil, false, fmt.Sprintf("%q is not a valid netmask", f[1])
	}
	return f[2:], ip.IsLoopback() && ones >= 8, ""
}

// methods maps the authentication methods of all supported versions on Linux to their options.
var methods = map[string][]string{
	"scram-sha-256": nil, "reject": nil, "trust": nil, "md5": nil, "password": nil,
	"cert": {"map"}, "peer": {"map"}, "ident": {"map"}, "gss": {"map", "include_realm", "krb_realm"},
	"pam": {"pamservice", "pam_use_hostname"},
	"ldap": {"ldapserver", "ldapport", "ldapscheme", "ldaptls", "ldapprefix", "ldapsuffix", "ldapbasedn", "ldapbinddn", "ldapbindpasswd",
		"ldapsearchattribute", "ldapsearchfilter", "ldapurl"},
	"radius": {"radiusservers", "radiussecrets", "radiusports", "radiusidentifiers"},
	"oauth":  {"issuer", "scope", "validator", "map", "delegate_ident_mapping"},
}

const noClientCert = "Postgres trusts only the certificates of cluster members, so no client could log in"

// checkMethod checks a rule's authentication method and options.
func checkMethod(kind string, f []string, here bool) (why, fix string) {
	m := strings.Trim(field(f, 0), `"`)
	options, known := methods[m]
	switch {
	case !known:
		return fmt.Sprintf("%q is not an authentication method", m), "use one of " + strings.Join(slices.Sorted(maps.Keys(methods)), ", ") + "; scram-sha-256 is for passwords"
	case m == "trust" && !here:
		return "anyone who can reach the port could log in as any role, including superusers, without a password", "use scram-sha-256; trust is allowed only for this host (127.0.0.1/32, ::1/128, samehost, local)"
	case m == "peer" && kind != "local":
		return "peer works over the local socket only", "use type local or method scram-sha-256"
	case m == "cert":
		return noClientCert, "use hostssl with scram-sha-256"
	case m == "gss" && kind == "local":
		return m + " does not work over the local socket", "use peer or scram-sha-256"
	}
	if kind == "hostssl" {
		options = append(slices.Clone(options), "clientcert", "clientname")
	}
	var given []string
	for _, o := range f[1:] {
		for i, item := range listItem.FindAllString(o, -1) {
			name, _, _ := strings.Cut(strings.Trim(item, `"`), "=")
			given = append(given, name)
			if i > 0 && !slices.Contains(options, name) {
				return "a comma ends an option's value", "put the value in double quotes"
			}
		}
		name, _, ok := strings.Cut(strings.Trim(o, `"`), "=")
		switch {
		case !ok && o != f[1]: // it may be a part of a password
			return "an option is followed by a word without =", "write name=value, and put a value with spaces in double quotes"
		case !ok:
			return fmt.Sprintf("%q is not an option", o), "only name=value options may follow the method"
		case !slices.Contains(options, name):
			return fmt.Sprintf("%s has no option %q here", m, name), "remove the option"
		case name == "map":
			return "user name maps are not supported, because holdfast manages pg_ident.conf", "remove the option and name the roles after the external users"
		case name == "clientcert":
			return noClientCert, "remove the option; use hostssl with scram-sha-256 for passwords"
		}
	}
	return checkOptionSet(m, given)
}

// listItem matches up to the next comma outside quotes.
var listItem = regexp.MustCompile(`(?:"[^"]*"|[^,"])+`)

// checkOptionSet finds missing options, and those that exclude each other.
func checkOptionSet(method string, given []string) (why, fix string) {
	has := func(anyOf ...string) bool {
		return slices.ContainsFunc(anyOf, func(name string) bool { return slices.Contains(given, name) })
	}
	for _, name := range map[string][]string{"radius": {"radiusservers", "radiussecrets"}, "oauth": {"issuer", "scope"}}[method] {
		if !has(name) {
			return method + " needs the option " + name, "add it"
		}
	}
	switch simpleBind := has("ldapprefix", "ldapsuffix"); {
	case method == "ldap" && !simpleBind && !has("ldapbasedn", "ldapurl"):
		return "ldap needs ldapbasedn, ldapurl, ldapprefix or ldapsuffix", "add one of them"
	case simpleBind && has("ldapbasedn", "ldapbinddn", "ldapbindpasswd", "ldapsearchattribute", "ldapsearchfilter"):
		return "ldapprefix and ldapsuffix exclude the options for a search", "use either a simple bind or a search"
	case has("ldapsearchattribute") && has("ldapsearchfilter"):
		return "ldapsearchattribute and ldapsearchfilter exclude each other", "remove one of them"
	}
	return "", ""
}

func field(f []string, n int) string {
	if n < len(f) {
		return f[n]
	}
	return ""
}

// TrustsTCP reports whether a valid rule admits TCP clients by their address alone, or by asking
// their host. Through a proxy on that host, such a rule would admit anybody.
func TrustsTCP(line string) bool {
	f, _ := ruleFields(line)
	method := Method(line)
	return field(f, 0) != "local" && (method == "trust" || method == "ident")
}

// Method returns the authentication method of a valid rule.
func Method(line string) string {
	f, _ := ruleFields(line)
	if len(f) < 4 {
		return ""
	}
	rest := f[3:]
	if f[0] != "local" {
		rest, _, _ = ruleAddress(rest)
	}
	return strings.Trim(field(rest, 0), `"`)
}
