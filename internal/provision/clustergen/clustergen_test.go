package clustergen

import (
	"strings"
	"testing"
)

// TestParseMember: an address with a port is not taken for a host's name.
func TestParseMember(t *testing.T) {
	for _, s := range []string{"a=10.0.0.1:5433", "a=db.example.com:7400", "a=[fd00::1]", "a=[fd00::1]:7400", "a=10.0.0.0/8", "a=", "a", "A=10.0.0.1"} {
		if _, err := ParseMember(s, 5432, 7400); err == nil || strings.Contains(s, ":7400") && !strings.Contains(err.Error(), "--agent-port") {
			t.Errorf("%s: %v", s, err)
		}
	}
	for s, want := range map[string]string{"a=10.0.0.1": "10.0.0.1:7400", "a=fd00::1": "[fd00::1]:7400", "a=db-1": "db-1:7400"} {
		if m, err := ParseMember(s, 5432, 7400); err != nil || m.Address != want {
			t.Errorf("%s: %+v, %v", s, m, err)
		}
	}
}
