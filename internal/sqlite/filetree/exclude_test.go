package filetree

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/bmatcuk/doublestar/v4"

	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
)

func TestExclusions(t *testing.T) {
	e := Exclusions{"*.log", "cache/", "/tmp", "a/b*", Exactly("[x]"), Exactly("{y,z}")}
	for name, want := range map[string]bool{
		"x.log": true, "d/x.log": true, "d/cache/x": true, "tmp/x": true, "a/b1/c": true, "[x]": true, "{y,z}": true, ".holdfast/x": true, "app.db-wal": true, "app.db.old-20260101T000000.000": true,
		"x.logs": false, "d/tmp/x": false, "d/a/b": false, "x": false, "y": false, "travel-journal": false, ".env": false, "d/photo.modified": false,
	} {
		if e.covers(name) != want {
			t.Errorf("%s: excluded is not %t", name, want)
		}
	}
}

// enterApplication makes the working directory one with storage/, and returns its path.
func enterApplication(t testing.TB) string {
	app := filepath.Join(t.TempDir(), "app")
	err := errors.Join(os.MkdirAll(app+"/storage/v1", 0o700), os.Symlink("storage", app+"/link"),
		os.Symlink("storage/v1", app+"/public"), os.Symlink("v1", app+"/storage/current"))
	if err != nil {
		t.Fatal(err)
	}
	t.Chdir(app)
	return app
}

func TestPatternsDoWhatTheyLookLike(t *testing.T) {
	app := enterApplication(t)
	for _, c := range []struct{ pattern, excluded, kept string }{
		{"cache", "cache cache/x d/cache/x", "caches"},
		{"cache/", "cache/x d/cache/x", "caches"},
		{"./cache", "cache/x", "d/cache"},
		{"cache/*", "cache/x cache/.x cache/d/x", "cache d/cache/x"},
		{"cache/**", "cache/x cache/d/x", "cache d/cache/x"},
		{"**/cache", "cache d/e/cache/x", "caches"},
		{"**/cache/**", "cache/x d/cache/x", "cache"},
		{"logs/**/*.log", "logs/a.log logs/d/e/a.log", "a.log logs/a"},
		{"/tmp/sessions", "tmp/sessions/x", "sessions d/tmp/sessions"},
		{"tmp//./sessions/", "tmp/sessions/x", "tmp"},
		{"*/keys", "d/keys", "keys"},
		{"*", "a .env d/x", ""},
		{"**", "a .env d/x", ""},
		{"*.{tmp,part}", "a.tmp d/a.part", "a.txt"},
		{"/{a,b}/key", "a/key b/key", "c/key"},
		{".env{,.*}", ".env .env.local", ".envy"},
		{"v[!0-9]", "va", "v1"},
		{"v[^0-9]", "va", "v1"},
		{"/a[!0-9]b", "axb", "a/b"},
		{"a[,;$]b", "a,b", "a b"},
		{`a\,b`, "a,b", "a b"},
		{`\!keep`, "!keep", "keep"},
		{"*~", "a~", "a"},
		{".scratch.db", ".scratch.db", ""},
		{"{db,log}", "db/x log", ""},
		{"storage/keys", "keys/x storage/keys", "d/keys other"},
		{"./storage/keys/", "keys/x", "other"},
		{"/storage/keys", "keys/x storage/keys", "other"},
		{"app/storage/keys", "keys/x", "other"},
		{"**/storage/keys", "keys/x d/storage/keys", "other"},
		{"**/storage", "storage/x", "other"},
		{"backups/*.d[b]", "backups/a.db", "a.db"},
		{"storage/*.pem", "a.pem", "d/a.pem"},
		{"storage/**/*.pem", "a.pem d/a.pem", "other"},
		{"../app/storage/keys", "keys/x", "other"},
		{app + "/storage/keys", "keys/x", "d/keys other"},
		{app + "/link/keys", "keys/x", "other"},
		{"link/keys", "keys/x", "other"},
		{app + "/public", "v1/x", "other"},
		{"current/keys", "v1/keys", "v1/other"},
		{"/current", "current", "v1"},
		{"storage/current", "current", "v1"},
		{app + "/log", "", "log"},
	} {
		for _, dir := range []string{"storage/", "link", app + "/storage"} {
			e, err := ParseExclusion(c.pattern, dir)
			if err != nil {
				t.Errorf("%s in %s: %v", c.pattern, dir, err)
			}
			for name := range strings.FieldsSeq(c.excluded) {
				if !e.covers(name) {
					t.Errorf("%s in %s is %q, which keeps %s", c.pattern, dir, e, name)
				}
			}
			for name := range strings.FieldsSeq(c.kept) {
				if e.covers(name) {
					t.Errorf("%s in %s is %q, which excludes %s", c.pattern, dir, e, name)
				}
			}
		}
	}
}

func TestPatternsInADirectoryWithAnOddPath(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "my app, $v [1]", "data") // which does not exist yet
	for pattern, name := range map[string]string{dir + "/keys": "keys", "data/keys": "keys", `My\ Files`: "My Files/x"} {
		if e, err := ParseExclusion(pattern, dir); err != nil || !e.covers(name) {
			t.Errorf("%s is %q, which keeps %s: %v", pattern, e, name, err)
		}
	}
}

func TestMisleadingPatternsAreRefused(t *testing.T) {
	app := enterApplication(t)
	for advice, patterns := range map[string][]string{
		"is empty":            {""},
		"once for each":       {".env,*.log", ".env *.log", " .env", ".env\n", ".env\r", ".env\u00a0", ".env;keys", ".env|keys", "*.{a, b}", "{a,b},c"},
		"its own --exclude":   {"{a/b,c}", "{storage/keys,x}"},
		"alternatives":        {"v{1..3}", "{a}", "{a,{b,c}}"},
		"at most":             {strings.Repeat("{,}", 40), strings.Repeat("a", 5000)},
		"bring a file back":   {"!keep"},
		"full path":           {"~/x", "~", "~app/x", "$HOME/x", "${DIR}/x"},
		"without the quotes":  {"'*.log'", `"cache"`},
		"regular expression":  {`.*\.log`, "^cache", `tmp\cache`},
		"[0-9]":               {"[[:digit:]]*"},
		"logs/**/*.log":       {"logs/**.log"},
		"unclosed":            {"[", "*.{a,b", `a\`},
		"is a flag":           {"--async"},
		"outside":             {"..", "../x", "storage/../x", "/../x"},
		"directory itself":    {".", "./", "/", "storage", "storage/", "./storage", app + "/storage/", app + "/link", "../app/storage"},
		"move the database":   {"cache.db", "*.sqlite3", "storage/queue.SQLITE", "*.db*", "*.{log,db}", "{a.db,b}", "./a.db"},
		"name what is inside": {app, app + "/"},
	} {
		for _, pattern := range patterns {
			if e, err := ParseExclusion(pattern, "storage/"); err == nil || !strings.Contains(err.Error(), advice) {
				t.Errorf("%q is %q with the error %v, want %q", pattern, e, err, advice)
			}
		}
	}
}

func FuzzExclusion(f *testing.F) {
	for _, pattern := range []string{"cache", "*.{a,b}", "storage/**/[!a]", "../app/link/x", `a\ b`, "/{a,b}/"} {
		f.Add(pattern, "d/{cache}")
	}
	dir := filepath.Join(f.TempDir(), "storage")
	f.Fuzz(func(t *testing.T, pattern, name string) {
		if layout.IsInside(name) && !(Exclusions{Exactly(name)}).covers(name+"/x") {
			t.Errorf("%q does not match %q", Exactly(name), name)
		}
		e, err := ParseExclusion(pattern, dir)
		if err != nil {
			return
		}
		if len(e) == 0 {
			t.Errorf("%q is accepted, and means nothing", pattern)
		}
		for _, each := range e {
			if bare := strings.TrimPrefix(each, "/"); !doublestar.ValidatePattern(bare) || !layout.IsInside(bare) {
				t.Errorf("%q is read as %q, which can match nothing", pattern, each)
			}
		}
		if !e.covers(name) {
			return
		}
		if layout.MayBeOtherFile(name) && !e.covers(name+"/x") {
			t.Errorf("%q excludes %q, but not what is below it", pattern, name)
		}
	})
}

func BenchmarkCovers(b *testing.B) {
	e := Exclusions{"cache", "*.{log,tmp}", "/tmp/sessions", Exactly(layout.PocketBaseScratch)}
	for b.Loop() {
		e.covers("uploads/ab/cd/abcdefghijklmnopqrstuvwxyz12")
	}
}
