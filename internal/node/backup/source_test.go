package backup

import (
	"fmt"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

func TestBackupSources(t *testing.T) {
	for _, c := range []struct {
		damaged    string
		distrusted []cluster.NodeID
		want       string
	}{
		{"", nil, "[b c a]"}, {"b", nil, "[c a]"}, {"", []cluster.NodeID{"b"}, "[c a b]"}, {"abc", nil, "[r]"}, {"abcr", nil, "[b c a]"},
	} {
		damaged := func(n cluster.NodeID) bool { return strings.Contains(c.damaged, string(n)) }
		if got := fmt.Sprint(backupSources([]cluster.NodeID{"b", "c", "a"}, []cluster.NodeID{"r"}, c.distrusted, damaged)); got != c.want {
			t.Errorf("%+v: got %s", c, got)
		}
	}
}
