package node

import (
	"net"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/process"
)

// TestNodeReader: a reader may have the settings that docs/reference/configuration.md gives to readers alone.
func TestNodeReader(t *testing.T) {
	for _, reader := range []bool{true, false} {
		c := &config.Node{Node: "r", Members: []config.Member{{Name: "r", Address: "127.0.0.1:1", Postgres: "127.0.0.1:2", Reader: reader}}}
		c.Postgres.Data, c.Postgres.Settings = t.TempDir(), map[string]string{"max_standby_streaming_delay": "1h"}
		refused := false
		for _, r := range CheckHost(t.Context(), process.Options{Config: c, BinDir: "/nowhere"}) {
			refused = refused || strings.HasSuffix(r.Key, "max_standby_streaming_delay")
		}
		if refused == reader {
			t.Errorf("reader %v: refused %v", reader, refused)
		}
	}
}

// TestReach: an own address that is this host alone is refused where others are elsewhere.
func TestReach(t *testing.T) {
	for _, c := range []struct {
		own, other string
		refused    bool
	}{
		{"127.0.1.1:7400", "10.0.0.2:7400", true}, {"localhost:7400", "10.0.0.2:7400", true},
		{"10.0.0.1:7400", "10.0.0.2:7400", false}, {"127.0.0.1:7400", "127.0.0.2:7400", false}, // cluster demo
	} {
		text := "cluster: orders\nnode: a\nstate: /s\nrun: /r\nidentity: /i\nmembers:\n  - {name: a, address: \"" + c.own + "\", postgres: \"10.0.0.1:5432\"}\n" +
			"  - {name: b, address: \"" + c.other + "\", postgres: \"10.0.0.2:5432\"}\n  - {name: w, address: \"" + c.other[:len(c.other)-1] + "1\", witness: true}\npostgres: {data: /d}\n"
		n, err := config.ParseNode("node.yaml", []byte(text))
		if err != nil {
			t.Fatal(err)
		}
		if err := CheckReach(t.Context(), n); (err != nil) != c.refused || err != nil && (!strings.Contains(err.Error(), "node.yaml: [7:24]") || !strings.Contains(err.Error(), "/etc/hosts")) {
			t.Errorf("%s beside %s: %v", c.own, c.other, err)
		}
	}
}

// TestPortInUse: the place that is shown is this node's own entry.
func TestPortInUse(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close() //nolint:errcheck // a test's
	dir := t.TempDir()
	text := "cluster: orders\nnode: c\nstate: " + dir + "/state\nrun: " + dir + "/run\nidentity: " + dir + "/etc\nhttp:\n  listen: off\nmembers:\n" +
		"  - name: a\n    address: 10.0.0.1:7400\n    witness: true\n  - name: c\n    address: " + l.Addr().String() + "\n    witness: true\n"
	c, err := config.ParseNode("node.yaml", []byte(text))
	if err != nil {
		t.Fatal(err)
	}
	problems := CheckPorts(t.Context(), c)
	if len(problems) != 1 || !strings.Contains(problems[0].Error(), "[13:14] members[1].address: "+l.Addr().String()+" is in use") {
		t.Errorf("%v", problems)
	}
}
