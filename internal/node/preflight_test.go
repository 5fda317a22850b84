package node

import (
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
