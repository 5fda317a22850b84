package reconfig

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// These are refused before any server is started.
func TestTrySettingsRefusesWhatWouldBreakTheCluster(t *testing.T) {
	for _, next := range []cluster.Settings{
		{Values: map[string]string{"fsync": "off"}},
		{Values: map[string]string{"post_auth_delay": "5"}},
		{HBA: []string{"host all"}},
	} {
		if problems, err := new(Manager).TrySettings(t.Context(), next); err != nil || len(problems) != 1 {
			t.Errorf("%+v: got %q, %v; want one problem", next, problems, err)
		}
	}
}
