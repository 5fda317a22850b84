package instance

import (
	"strings"
	"testing"
)

func TestSettingsPageMatchesServer(t *testing.T) {
	t.Parallel()
	documented := DocumentedSettings(t)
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
			t.Errorf("holdfast sets or restricts %s: add it to %s", name, SettingsPage)
		case strings.HasPrefix(d.value, "`") && value != "pinned" && d.value != "`"+value+"`":
			t.Errorf("%s says %s = %s, but the server has %q", SettingsPage, name, d.value, value)
		}
	}
}
