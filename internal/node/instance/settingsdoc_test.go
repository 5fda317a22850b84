package instance

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/provision/clustergen"
)

const settingsPage = "docs/reference/postgres-settings.md"

// documentedSetting is a table row. A value in backquotes is literal.
type documentedSetting struct{ section, value, note string }

func documentedSettings(t *testing.T) map[string]documentedSetting {
	t.Helper()
	page, err := os.ReadFile("../../../" + settingsPage)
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
	documented, forced := documentedSettings(t), map[string]bool{}
	for name := range commandLineSettings {
		forced[name] = true
	}
	for _, m := range durableSettings("", 0, false) {
		forced[m.name] = true
		if v := documented[m.name].value; strings.HasPrefix(v, "`") && v != "`"+m.value+"`" || v == "empty" && m.value != "" {
			t.Errorf("%s says %s = %s, but it is %q", settingsPage, m.name, v, m.value)
		}
	}
	for name := range forced {
		if documented[name].section != "Forced settings" {
			t.Errorf("add %s to the forced settings in %s", name, settingsPage)
		}
	}
	for name, d := range documented {
		if d.section == "Forced settings" && !forced[name] {
			t.Errorf("%s lists %s as forced, but it is not", settingsPage, name)
		}
	}
	memory, err := clustergen.MemorySettings("16GB")
	if err != nil {
		t.Fatal(err)
	}
	for name, value := range memory {
		if documented[name].note != value {
			t.Errorf("%s must give %s = %s for 16GB", settingsPage, name, value)
		}
	}
}

func TestSettingsPageMatchesServer(t *testing.T) {
	t.Parallel()
	documented := documentedSettings(t)
	p := newPeers(t, "a")
	p.begin("a")
	rows := p.query("a", `SELECT string_agg(concat_ws('|', name, ours, value), E'\n') FROM (
		SELECT name, source = 'command line' OR name IN (SELECT name FROM pg_file_settings WHERE sourcefile !~ '/postgresql[.]') AS ours,
			CASE WHEN source = 'client' THEN 'pinned' ELSE current_setting(name) END AS value FROM pg_settings
		UNION ALL SELECT 'lc_ctype', true, datctype::text FROM pg_database WHERE datname = 'template1'
		UNION ALL SELECT 'lc_collate', true, datcollate::text FROM pg_database WHERE datname = 'template1') s`)
	for row := range strings.SplitSeq(rows, "\n") {
		f := strings.SplitN(row, "|", 3)
		name, ours, value := f[0], f[1] == "t", f[2]
		if _, fromTest := p.all["a"].cfg.Settings[name]; fromTest {
			continue
		}
		restricted := len(CheckSettings(map[string]string{strings.ToLower(name): "x"}, false)) > 0
		switch d, ok := documented[name]; {
		case !ok && (ours || restricted):
			t.Errorf("holdfast sets or restricts %s: add it to %s", name, settingsPage)
		case strings.HasPrefix(d.value, "`") && value != "pinned" && d.value != "`"+value+"`":
			t.Errorf("%s says %s = %s, but the server has %q", settingsPage, name, d.value, value)
		}
	}
}
