package config

import (
	"regexp"
	"strings"
	"testing"
)

const goodNode = `cluster: orders
node: b
state: /var/lib/holdfast/orders
run: /run/holdfast/orders
identity: /etc/holdfast/orders
members:
  - name: a
    address: 10.0.0.1:7400
    postgres: 10.0.0.1:5432
    zone: fra
  - name: b
    address: 10.0.0.2:7400
    postgres: 10.0.0.2:5432
  - name: w
    address: 10.0.0.3:7400
    witness: true
postgres:
  data: /var/lib/postgresql/orders
  settings:
    shared_buffers: 2GB
  hba:
    - hostssl all all 10.0.0.0/8 scram-sha-256
`

func TestNode(t *testing.T) {
	n, err := ParseNode("node.yaml", []byte(goodNode))
	if err != nil {
		t.Fatal(err)
	}
	if n.Profile != ProfileDefault || n.Mode != ModePreferred || n.K != 1 || n.HTTP.Listen != DefaultHTTP || n.Timing.Degrade != "10s" {
		t.Errorf("defaults: %+v", n)
	}
	if m, ok := n.Self(); !ok || m.Postgres != "10.0.0.2:5432" {
		t.Errorf("self: %+v", m)
	}
}

// TestNodeErrors: each error names the file, the line, and what would be right.
func TestNodeErrors(t *testing.T) {
	for _, c := range []struct{ name, old, new, want string }{
		{"unknown key", "node: b", "nod: b", `unknown key "nod"`},
		{"no cluster", "cluster: orders", "cluster: Orders!", "invalid cluster name"},
		{"no member", "node: b", "node: x", `"x" is not among the members`},
		{"relative", "state: /var/lib/holdfast/orders", "state: state", "use an absolute path"},
		{"no port", "10.0.0.2:7400", "10.0.0.2", "use host:port"},
		{"name twice", "- name: w", "- name: a", "a is already used by member a"},
		{"address twice", "10.0.0.3:7400", "10.0.0.1:7400", "10.0.0.1:7400 is already used by member a"},
		{"witness with data", "witness: true", "witness: true\n    postgres: 10.0.0.3:5432", "a witness holds no data"},
		{"no data directory", "  data: /var/lib/postgresql/orders\n", "", "postgres.data"},
		{"data within state", "data: /var/lib/postgresql/orders", "data: /var/lib/holdfast/orders/pg", "must not contain one another"},
		{"k", "node: b", "node: b\nk: 2", "need 2 standbys, but the cluster has 1"},
		{"mode", "node: b", "node: b\nmode: favoured", "one of preferred, required"},
		{"profile", "node: b", "node: b\nprofile: faster", "one of default, fast"},
		{"hba", "hostssl all all 10.0.0.0/8 scram-sha-256", "trust", "one line of pg_hba.conf"},
		{"http", "postgres:\n  data", "http:\n  listen: 0.0.0.0:7480\npostgres:\n  data", "set http.token"},
		{"slot cap", "  data: /var/lib", "  slot_cap: lots\n  data: /var/lib", "invalid size"},
		{"replay limit", "\npostgres:", "\nreplay: {max_delay: 5ms}\npostgres:", "100ms to 24h"},
		{"small slot cap", "  data: /var/lib", "  slot_cap: 512kB\n  data: /var/lib", "at least 64MB"},
		{"degrade", "postgres:\n  data", "timing:\n  degrade: soon\npostgres:\n  data", "invalid duration"},
		{"cluster missing", "cluster: orders\n", "", "missing: the cluster's name"},
		{"members missing", goodNode[strings.Index(goodNode, "members:"):strings.Index(goodNode, "postgres:\n  data")], "", "missing: list every node of the cluster"},
		{"port too high", "10.0.0.2:7400", "10.0.0.2:70000", "use host:port"},
		{"postgres missing", "    postgres: 10.0.0.1:5432\n", "", "use host:port"},
		{"http no port", "postgres:\n  data", "http:\n  listen: localhost\npostgres:\n  data", "use host:port"},
		{"remove too short", "postgres:\n  data", "timing:\n  remove: 1ms\npostgres:\n  data", "between 100ms and 1h"},
		{"setting no text", "shared_buffers: 2GB", "shared_buffers: [2]", "postgres.settings.shared_buffers: expected a single value"},
		{"identity missing", "identity: /etc/holdfast/orders\n", "", "use an absolute path"},
		{"no number", "node: b", "node: b\nk: one", `k: "one" is not a number`},
		{"huge number", "node: b", "node: b\nk: 99999999999999999999", "k: 99999999999999999999 is out of range"},
		{"list for a number", "node: b", "node: b\nk: [1]", "k: expected a single value"},
		{"neither true nor false", "witness: true", "witness: perhaps", `members[2].witness: invalid value "perhaps"; use true or false`},
		{"no keys", "node: b", "node: b\nhttp: on", "http: expected `key: value` pairs"},
		{"no list", "  hba:\n    - hostssl", "  hba:\n    rule: hostssl", "postgres.hba[0]: expected a single value"},
		{"fraction", "node: b", "node: b\nk: 1.5", "[3:4] k: 1.5 is not a whole number"},
		{"quoted fraction", "node: b", "node: b\nk: '1.5'", "not a whole number"},
		{"negative", "node: b", "node: b\nk: -1", "at least 1 standby"},
		{"octal", "zone: fra", "priority: 010", "remove the leading zero"},
		{"no unit", "node: b", "node: b\ntiming: {degrade: 10}", "use a number with ms, s"},
		{"IPv6", "10.0.0.2:7400", "[::1]:7400", `[12:14] YAML reads [ as the start of a list; put the IPv6 address in quotes: "[::1]:7400"`},
		{"IPv6 in braces", "node: b", "node: b\nhttp: {listen: [::]:7480}", `in quotes: "[::]:7480"`},
		{"member name", "name: a", "name: DB_1", `such as "db-1"`},
		{"listen with a port", "node: b", "node: b\nlisten: 0.0.0.0:7400", "the ports come from members"},
		{"own name", "node: b", "node: DB_1", `such as "db-1"`},
		{"zero-width space", "zone: fra", "zone: fra\u200b", "invisible character (U+200B)"},
		{"curly quotes", "node: b", "node: “b”", "curly quote"},
		{"Latin-1", "zone: fra", "zone: k\xf6ln", "save the file as UTF-8"},
		{"tab", "  data:", "\tdata:", "indent with spaces"},
		{"no space", "node: b", "node:b", "write `node: b`"},
		{"equals sign", "shared_buffers: 2GB", "shared_buffers = 2GB", "write `shared_buffers: 2GB`"},
		{"percent sign", "shared_buffers: 2GB", "log_line_prefix: %m [%p]: x", "put it in quotes"},
		{"duplicate", "node: b", "node: b\nnode: a", "first set on line 2"},
		{"tag", "zone: fra", "zone: !env ZONE", "!env is not supported"},
		{"cycle", "zone: fra", "zone: &z [*z]", "no anchor above"},
		{"list of lists", "    - hostssl all all 10.0.0.0/8 scram-sha-256", "    - [a, b]", "postgres.hba[0]: expected a single value"},
		{"empty", goodNode, "", "cluster init"},
		{"alias", "node: b", "node: *b", "node.yaml"},
	} {
		t.Run(c.name, func(t *testing.T) {
			text := strings.Replace(goodNode, c.old, c.new, 1)
			if text == goodNode {
				t.Fatal("the case changes nothing")
			}
			_, err := ParseNode("node.yaml", []byte(text))
			if err == nil || !strings.Contains(err.Error(), c.want) || !strings.Contains(err.Error(), "node.yaml") {
				t.Fatalf("got %v, want the file's name and %q", err, c.want)
			}
			// What is missing at the top has no place; its key is named.
			if unplaced := c.name == "empty" || c.name == "alias" || strings.HasSuffix(c.name, " missing") && c.name != "postgres missing"; !unplaced && !place.MatchString(err.Error()) {
				t.Errorf("no line and column: %v", err)
			}
		})
	}
}

var place = regexp.MustCompile(`node\.yaml: \[[0-9]+:[0-9]+\]`)

func FuzzParseNode(f *testing.F) {
	f.Add([]byte(goodNode))
	f.Add([]byte("members: [*a]"))
	f.Fuzz(func(t *testing.T, b []byte) {
		n, err := ParseNode("f", b)
		if err != nil {
			return
		}
		if _, ok := n.Self(); !ok {
			t.Error("accepted without this node among the members")
		}
	})
}
