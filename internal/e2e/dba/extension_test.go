package dba

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestMissingExtension gives each member its own directory of libraries. An agent's restart brings the next scan forward.
func TestMissingExtension(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	d := &drill{Cluster: clustertest.Start(t, clustertest.Options{Nodes: []string{"a", "b", "w,witness"}}), t: t}
	primary, standby := d.Primary(), d.Standbys()[0]
	d.awaitValue(standby, "SHOW random_page_cost", "1.1")
	library := primary.Exec("postgres", "SELECT setting || '/hstore.so' FROM pg_config WHERE name = 'PKGLIBDIR'")
	install := func(n *clustertest.Node) { d.must(os.Symlink(library, filepath.Join(n.Dir(), "own.so"))) }
	for _, n := range []*clustertest.Node{primary, standby} {
		n.Exec("postgres", "ALTER SYSTEM SET dynamic_library_path = '$libdir:"+n.Dir()+"'", "SELECT pg_reload_conf()")
	}
	install(primary)
	d.awaitValue(primary, "SELECT (current_setting('dynamic_library_path') <> '$libdir')::text", "true")
	primary.Exec(clustertest.AppUser, "CREATE EXTENSION hstore; CREATE EXTENSION citext; CREATE EXTENSION ltree; CREATE EXTENSION cube; CREATE EXTENSION pg_trgm",
		"CREATE FUNCTION own(cstring) RETURNS hstore LANGUAGE c AS 'own', 'hstore_in'; ALTER EXTENSION hstore ADD FUNCTION own",
		`UPDATE pg_extension SET extname = 'not "here"' WHERE extname = 'citext'`,
		"UPDATE pg_extension SET extversion = CASE extname WHEN 'ltree' THEN '1.10' ELSE '0.9' END WHERE extname IN ('ltree', 'cube')")
	rescan := func(mark string) {
		primary.Exec("postgres", "CREATE TABLE "+mark+" ()")
		d.awaitValue(standby, "SELECT to_regclass('"+mark+"')::text", mark)
		standby.StopAgent()
		standby.Start()
	}

	rescan("first")
	d.awaitAlarm(standby, "extension-missing", `extension "hstore" in database "app" (the library own is missing), and `+
		`extension "ltree" in database "app" (it uses version 1.10, and the files are those of 1.`)
	d.awaitAlarm(standby, "extension-missing", `extension "not ""here""" in database "app" (it is not installed). Install`)
	d.awaitNotReady(standby.Name + `: it lacks the files of extension "hstore"`)
	if r := primary.Run("switchover", standby.Name, "--yes"); r.Code == 0 || !strings.Contains(r.Stderr, "hstore") {
		t.Errorf("a switchover to the standby: %s", r)
	}

	code, err := os.ReadFile(library)
	d.must(err)
	own := filepath.Join(standby.Dir(), "own.so")
	d.must(os.WriteFile(own, bytes.ReplaceAll(code, []byte("libc.so.6\x00"), []byte("gone.so.6\x00")), 0o644))
	primary.Exec(clustertest.AppUser, `DROP EXTENSION "not ""here""", ltree`)
	rescan("second")
	d.awaitAlarm(standby, "extension-missing", "gone.so.6: cannot open shared object file")

	d.must(os.Remove(own))
	install(standby)
	rescan("third")
	d.awaitAlarm(standby, "extension-missing", "")
	d.awaitReady()
}
