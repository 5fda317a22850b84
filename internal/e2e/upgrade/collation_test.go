package upgrade

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// Unicode 16 added U+A7CB, the capital of U+0264. Earlier versions of ICU sort it after all letters.
const (
	wordsSQL = `CREATE EXTENSION amcheck; CREATE TABLE words (word text COLLATE "en-x-icu" PRIMARY KEY);
		INSERT INTO words SELECT chr(letter) || n FROM unnest('{97,122,1071,42955}'::int[]) letter, generate_series(1, 300) n`
	checkIndexesSQL = `SELECT bt_index_check(c.oid, true) FROM pg_class c JOIN pg_am a ON a.oid = relam WHERE amname = 'btree' AND relkind = 'i' AND c.oid >= 16384`
)

// awaitAlarm waits until a member's collation alarm has the text, or has ended if that is "".
func (c *fixture) awaitAlarm(n *clustertest.Node, text string) api.Status {
	c.t.Helper()
	return c.Await("the collation alarm of "+n.Name+" to be "+text, func(s api.Status) bool {
		for _, m := range s.Members {
			if alarm := m.Alarms["collation-version"]; m.Node == n.Name && m.Answers {
				return strings.Contains(alarm, text) && (text != "" || alarm == "")
			}
		}
		return false
	})
}

func TestLaterICU(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	c := start(t, clustertest.Options{Nodes: []string{"a"}}, false)
	a := c.Primary()
	if a.Exec(app, `SELECT lower(chr(42955) COLLATE "en-x-icu") = chr(612)`) == "t" {
		testenv.SkipNotApplicable(t, "the old version's ICU already has Unicode 16")
	}
	a.Exec(app, wordsSQL, `CREATE TABLE names (name text COLLATE "en-x-icu"); CREATE UNIQUE INDEX folded ON names (lower(name)); INSERT INTO names VALUES (chr(42955)), (chr(612))`,
		`CREATE TABLE halves (word text COLLATE "en-x-icu") PARTITION BY RANGE (word); CREATE TABLE early PARTITION OF halves FOR VALUES FROM (MINVALUE) TO ('z');
		CREATE TABLE late PARTITION OF halves DEFAULT; INSERT INTO halves VALUES ('a'), (chr(42955))`,
		"CREATE DATABASE icu TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'de'")
	a.Exec("icu", strings.Replace(wordsSQL, `COLLATE "en-x-icu"`, "", 1), "CREATE COLLATION numbers (provider = icu, locale = 'en-u-kn')", "CREATE INDEX ON words (word COLLATE numbers)")

	// Only the rows show these two. The old indexes must outlast the attempt.
	c.expect(a, 2, c.args("--yes"), "rebuilds these indexes", "public.words_pkey", "rolled back", "index public.folded cannot be rebuilt")
	a.Exec(app, checkIndexesSQL, "DELETE FROM names WHERE name = chr(612)")
	c.expect(a, 2, c.args("--yes"), "rolled back", "1 rows of partition public.late are outside its bounds")
	a.Exec("icu", checkIndexesSQL)
	a.Exec(app, checkIndexesSQL, "DELETE FROM late")

	c.expect(a, 0, c.args("--yes"), "the default collation of database icu")
	for _, database := range []string{app, "icu"} {
		a.Exec(database, checkIndexesSQL)
		if _, err := a.Query(database, "INSERT INTO words VALUES (chr(42955) || 7)"); err == nil {
			t.Errorf("the primary key in %s admits a duplicate", database)
		}
	}
	if got := a.Exec("icu", `SELECT (SELECT collversion = pg_collation_actual_version(oid) FROM pg_collation WHERE collname = 'numbers')
		AND datcollversion = pg_database_collation_actual_version(oid) FROM pg_database WHERE datname = 'icu'`); got != "t" {
		t.Error("the catalog keeps the old collation versions")
	}
	c.awaitClean()
}

// otherICU returns programs like those in bin whose ICU reports another version.
func otherICU(t *testing.T, bin, dir string) string {
	var source strings.Builder
	for release := 60; release < 100; release++ { // ICU's symbols carry its release
		fmt.Fprintf(&source, "void ucol_getVersion_%d(void *c, char *v) { v[0] = 99; v[1] = 9; v[2] = v[3] = 0; }\n", release)
	}
	must(t, os.Mkdir(dir, 0o755))
	cc := exec.Command(testenv.Program(t, "gcc"), "-shared", "-fPIC", "-xc", "-", "-o", filepath.Join(dir, "icu.so"))
	cc.Stdin = strings.NewReader(source.String())
	must(t, cc.Run())
	programs, err := os.ReadDir(bin)
	must(t, err)
	for _, p := range programs {
		if p.Name() != "postgres" {
			must(t, os.Symlink(filepath.Join(bin, p.Name()), filepath.Join(dir, p.Name())))
		}
	}
	must(t, os.WriteFile(filepath.Join(dir, "postgres"), fmt.Appendf(nil, "#!/bin/sh\nLD_PRELOAD=%s/icu.so exec %s/postgres \"$@\"\n", dir, bin), 0o755))
	return dir
}

func TestMemberThatSortsDifferently(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	c := &fixture{t: t, Cluster: clustertest.Start(t, clustertest.Options{})}
	primary, odd := c.Primary(), c.Standbys()[0]
	restartWith := func(bin string) {
		odd.Kill()
		odd.EditConfig(func(text string) string {
			return regexp.MustCompile(`(?m)^(\s+bin:).*$`).ReplaceAllString(text, "$1 "+bin)
		})
		odd.Start()
	}
	restartWith(otherICU(t, c.BinDir, filepath.Join(c.Dir, "other")))
	c.Await("readiness while no index depends on ICU", func(s api.Status) bool { return s.FailoverReady && len(s.S) == 2 })

	primary.Exec(app, wordsSQL)
	c.awaitAlarm(odd, "has version 99.9 here")
	c.Await("no readiness", func(s api.Status) bool {
		return !s.FailoverReady && strings.Contains(s.FailoverReason, "sorts text differently")
	})
	c.awaitAlarm(primary, "")
	c.expect(primary, 4, []string{"switchover", odd.Name}, "sorts text differently")

	restartWith(c.BinDir)
	c.Await("readiness", func(s api.Status) bool { return s.FailoverReady && len(s.S) == 2 })
	c.awaitAlarm(odd, "")
}
