package archive_test

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/manualtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestRestoreWithoutHoldfast(t *testing.T) {
	testenv.SkipUnlessLong(t)
	if _, err := exec.LookPath("zstd"); err != nil {
		testenv.SkipMissing(t, "zstd", "`make deps-long` installs it")
	}
	s := newSite(t)
	c := clustertest.Start(t, clustertest.Options{Nodes: []string{"a"}, InitFlags: []string{"--archive", s.options.URL}})
	n := c.Nodes[0]
	n.Exec("postgres", "CREATE TABLESPACE extra LOCATION '"+s.mkdir()+"'", "CREATE TABLE public.ledger (id serial, entry text) TABLESPACE extra", "INSERT INTO public.ledger (entry) VALUES ('a')")
	id := strings.Fields(n.MustRun("backup", "create"))[2]
	n.Exec("postgres", "INSERT INTO public.ledger (entry) VALUES ('b')")
	n.MustRun("backup", "create", "--incremental") // completes the segment
	n.StopAgent()

	copied, dir := s.newPath(), s.newPath()
	check(t, exec.Command("cp", "-r", s.options.Directory()+"/"+clustertest.Name, copied).Run())
	check(t, exec.Command("chmod", "-R", "a+rX", copied).Run())
	recipe := manualtest.Read(t, "reference/backups.md").Block("zstd -dc").Text
	s.shell("set -e\n" + strings.NewReplacer("/srv/orders", copied, "20260301T020000", id, "/srv/restored", dir).Replace(recipe))
	r := s.newServer(dir)
	r.User = "holdfast"
	r.Start()
	eventually(t, "recovery ends", func() bool { return r.Run("psql", "-XAtc", "SELECT pg_is_in_recovery()", r.DSN()) == "f\n" })
	r.Exec("INSERT INTO public.ledger (entry) VALUES ('c')")
	equal(t, "ledger", r.Run("psql", "-XAtc", "SELECT string_agg(entry, '' ORDER BY id) FROM public.ledger", r.DSN()), "abc\n")
}
