package clustergen

import (
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/config"
)

func TestNewClustersVerifyBackups(t *testing.T) {
	for _, c := range []struct {
		archive config.Archive
		want    bool
	}{
		{config.Archive{}, true},
		{config.Archive{VerifyEvery: "off"}, false},
		{config.Archive{AgeRecipients: []string{"age1"}}, false},
		{config.Archive{AgeRecipients: []string{"age1"}, AgeIdentityFile: "/key"}, true},
	} {
		if text := archiveSection(c.archive); strings.Contains(text, "\n  verify_every: 7d\n") != c.want {
			t.Errorf("%+v gives:\n%s", c.archive, text)
		}
	}
}

func TestNewClustersTakeIncrementalBackups(t *testing.T) {
	for given, want := range map[string]string{"": "7d", "30d": "30d", "off": ""} {
		_, rest, _ := strings.Cut(archiveSection(config.Archive{FullEvery: given}), "\n  full_every: ")
		if got, _, _ := strings.Cut(rest, "\n"); got != want {
			t.Errorf("with %q, full_every is %q", given, got)
		}
	}
}
