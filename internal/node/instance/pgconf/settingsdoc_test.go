package pgconf

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/provision/clustergen"
)

const SettingsPage = "docs/reference/postgres-settings.md"

// documentedSetting is a table row. A value in backquotes is literal.
type documentedSetting struct{ section, Value, note string }

func DocumentedSettings(t *testing.T) map[string]documentedSetting {
	t.Helper()
	page, err := os.ReadFile("../../../../" + SettingsPage)
	if err != nil {
		t.Fatal(err)
	}
	all, section := map[string]documentedSetting{}, ""
	for _, m := range regexp.MustCompile("(?m)^## (.*)|^\\| `(.+?)` \\| (.+?) \\| (.+) \\|$").FindAllStringSubmatch(string(page), -1) {
		if m[1] != "" {
			section = m[1]
			continue
		}
		for name := range strings.SplitSeq(m[2], "`, `") {
			all[name] = documentedSetting{section, m[3], m[4]}
		}
	}
	return all
}

func TestSettingsPageMatchesCode(t *testing.T) {
	documented, forced := DocumentedSettings(t), map[string]bool{}
	for name := range CommandLineSettings {
		forced[name] = true
	}
	for _, m := range durableSettings("", 0, false) {
		forced[m.name] = true
		if v := documented[m.name].Value; strings.HasPrefix(v, "`") && v != "`"+m.value+"`" || v == "empty" && m.value != "" {
			t.Errorf("%s says %s = %s, but it is %q", SettingsPage, m.name, v, m.value)
		}
	}
	for name := range forced {
		if documented[name].section != "Forced settings" {
			t.Errorf("add %s to the forced settings in %s", name, SettingsPage)
		}
	}
	for name, d := range documented {
		if d.section == "Forced settings" && !forced[name] {
			t.Errorf("%s lists %s as forced, but it is not", SettingsPage, name)
		}
	}
	memory, err := clustergen.MemorySettings("16GB")
	if err != nil {
		t.Fatal(err)
	}
	for name, value := range memory {
		if documented[name].note != value {
			t.Errorf("%s must give %s = %s for 16GB", SettingsPage, name, value)
		}
	}
}
