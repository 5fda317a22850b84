package pgconf_test

import (
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/instance/instancetest"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
)

func TestSettingsPageMatchesServer(t *testing.T) {
	t.Parallel()
	documented := pgconf.DocumentedSettings(t)
	p := instancetest.NewPeers(t, "a")
	p.Begin("a")
	rows := p.Query("a", `SELECT string_agg(concat_ws('|', name, ours, value), E'\n') FROM (
		SELECT name, source = 'command line' OR name IN (SELECT name FROM pg_file_settings WHERE sourcefile !~ '/postgresql[.]') AS ours,
			CASE WHEN source = 'client' THEN 'pinned' ELSE current_setting(name) END AS value FROM pg_settings
		UNION ALL SELECT 'lc_ctype', true, datctype::text FROM pg_database WHERE datname = 'template1'
		UNION ALL SELECT 'lc_collate', true, datcollate::text FROM pg_database WHERE datname = 'template1') s`)
	for row := range strings.SplitSeq(rows, "\n") {
		f := strings.SplitN(row, "|", 3)
		name, ours, value := f[0], f[1] == "t", f[2]
		if _, fromTest := p.All["a"].Cfg.Settings[name]; fromTest {
			continue
		}
		restricted := len(pgconf.CheckSettings(map[string]string{strings.ToLower(name): "x"}, false)) > 0
		switch d, ok := documented[name]; {
		case !ok && (ours || restricted):
			t.Errorf("holdfast sets or restricts %s: add it to %s", name, pgconf.SettingsPage)
		case strings.HasPrefix(d.Value, "`") && value != "pinned" && d.Value != "`"+value+"`":
			t.Errorf("%s says %s = %s, but the server has %q", pgconf.SettingsPage, name, d.Value, value)
		}
	}
}
