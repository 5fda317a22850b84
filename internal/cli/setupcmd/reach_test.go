package setupcmd

import (
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/config"
)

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
		if err := checkReach(t.Context(), n); (err != nil) != c.refused || err != nil && (!strings.Contains(err.Error(), "node.yaml: [7:24]") || !strings.Contains(err.Error(), "/etc/hosts")) {
			t.Errorf("%s beside %s: %v", c.own, c.other, err)
		}
	}
}
