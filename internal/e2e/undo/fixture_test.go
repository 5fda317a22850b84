// Package undo tests `holdfast undo` and `holdfast database restore` on real clusters.
package undo

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres/undo"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
)

// The role owner owns both databases. control gets everything that shop gets, except the mistakes.
const shop, control, owner = "shop", "control", "shop"

type fixture struct {
	*clustertest.Cluster
	*testing.T
	primary *clustertest.Node
	scratch string // archive.verify_dir
}

// start returns a cluster that has a backup.
func start(t *testing.T, nodes []string, archiveLines ...string) *fixture {
	if err := os.Setenv("AWS_EC2_METADATA_DISABLED", "true"); err != nil { // t.Setenv would rule out parallel tests
		t.Fatal(err)
	}
	f := &fixture{Cluster: clustertest.New(t, clustertest.Options{Nodes: nodes, InitFlags: clustertest.Patient.InitFlags}), T: t}
	f.scratch = filepath.Join(f.Dir, "scratch")
	f.must(os.Mkdir(f.scratch, 0o755))
	archiveLines = append(archiveLines, "url: file://"+filepath.Join(f.Dir, "archive"), "verify_dir: "+f.scratch)
	for _, n := range f.Nodes {
		n.EditConfig(func(text string) string {
			if !strings.Contains(text, "\narchive:\n") {
				text += "\narchive:\n"
			}
			return strings.Replace(text, "\narchive:\n", "\narchive:\n  "+strings.Join(archiveLines, "\n  ")+"\n", 1)
		})
	}
	f.Bootstrap()
	f.Await("the first backup", func(s api.Status) bool { return s.Archive.LastBackupID != "" })
	f.primary = f.Primary()
	locale := "--locale=en-US"
	if f.primary.Exec("postgres", "SHOW server_version_num") < "15" { // those need the host to have the locale
		locale = "--locale=C"
	}
	f.primary.MustRun("database", "create", shop, locale)
	f.primary.MustRun("database", "create", control, locale, "--owner", owner)
	return f
}

// with returns the fixture for a subtest.
func (f *fixture) with(t *testing.T) *fixture {
	sub := *f
	sub.T = t
	return &sub
}

func (f *fixture) must(err error) {
	f.Helper()
	if err != nil {
		f.Fatal(err)
	}
}

// sql runs statements as the owner, in the schema s. It returns the first column of the last result.
func (f *fixture) sql(database string, statements ...string) string {
	f.Helper()
	rows, err := f.primary.Query(database, append([]string{"SET ROLE " + owner + "; SET search_path = s, public; SET client_min_messages = error"}, statements...)...)
	f.must(err)
	return strings.Join(rows, " ")
}

// both runs each statement in a transaction of its own.
func (f *fixture) both(statements ...string) {
	f.Helper()
	f.sql(shop, statements...)
	f.sql(control, statements...)
}

// reset gives both databases an empty schema s.
func (f *fixture) reset() {
	f.Helper()
	f.both("RESET ROLE; DROP SCHEMA IF EXISTS s CASCADE; DROP PUBLICATION IF EXISTS feed; CREATE SCHEMA s AUTHORIZATION " + owner)
}

// mistake commits in shop, and returns the transaction's ID.
func (f *fixture) mistake(sql string) string {
	f.Helper()
	return f.sql(shop, sql+"; SELECT txid_current()")
}

func (f *fixture) undo(args ...string) (plan undo.Plan) {
	f.Helper()
	r := f.primary.Run(append([]string{"undo", "--yes", "--json"}, args...)...)
	if r.Code != 0 {
		f.Fatalf("holdfast undo %v: %s", args, r)
	}
	f.must(json.Unmarshal([]byte(r.Stdout), &plan))
	return plan
}

// refused checks that a command exits with 4, prints these texts, and changes nothing in shop.
func (f *fixture) refused(args []string, texts ...string) {
	f.Helper()
	before := f.dump(shop)
	r := f.primary.Run(args...)
	if r.Code != 4 {
		f.Fatalf("holdfast %v was not refused: %s", args, r)
	}
	f.wantText(r.String(), texts...)
	f.wantSame(f.dump(shop), before)
}

func (f *fixture) wantText(text string, parts ...string) {
	f.Helper()
	for _, part := range parts {
		if !strings.Contains(strings.Join(strings.Fields(text), " "), part) {
			f.Errorf("%q is missing from:\n%s", part, text)
		}
	}
}

var dumpNoise = regexp.MustCompile(`(?m)^(\\(un)?restrict .*|SELECT pg_catalog.setval.*|--.*|)$`)

// dump returns pg_dump's lines in sorted order, apart from the positions of sequences.
func (f *fixture) dump(database string) (lines []string) {
	f.Helper()
	out, err := exec.CommandContext(f.Context(), filepath.Join(f.BinDir, "pg_dump"), "--column-inserts", f.primary.SuperuserDSN(database)).CombinedOutput()
	if err != nil {
		f.Fatalf("pg_dump: %v: %s", err, out)
	}
	for line := range strings.SplitSeq(dumpNoise.ReplaceAllString(string(out), ""), "\n") {
		if line != "" {
			lines = append(lines, strings.TrimSuffix(line, ","))
		}
	}
	slices.Sort(lines)
	return lines
}

func (f *fixture) wantSame(got, want []string) {
	f.Helper()
	counts := map[string]int{}
	for _, line := range got {
		counts[line]++
	}
	for _, line := range want {
		counts[line]--
	}
	var differences []string
	for line, n := range counts {
		if n != 0 {
			differences = append(differences, fmt.Sprintf("%+d %.300s", n, line))
		}
	}
	slices.Sort(differences)
	if len(differences) > 0 {
		f.Fatalf("the database differs in %d lines:\n%s", len(differences), strings.Join(differences[:min(20, len(differences))], "\n"))
	}
}

// wantControl checks that shop is as if the mistakes had never happened, and that nothing is left over.
func (f *fixture) wantControl() {
	f.Helper()
	f.wantSame(f.dump(shop), f.dump(control))
	f.wantTidy()
}

func (f *fixture) wantTidy() {
	f.Helper()
	if left, _ := filepath.Glob(filepath.Join(f.scratch, "holdfast-undo-*")); len(left) > 0 {
		f.Errorf("copies are left: %v", left)
	}
	if left := f.sql("postgres", "SELECT rolname FROM pg_roles WHERE rolname = 'holdfast_undo' UNION ALL SELECT datname FROM pg_database WHERE datname ~ '^holdfast_'"); left != "" {
		f.Errorf("%s is left", left)
	}
}
