package manual

import (
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/manualtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const postmaster = "head -n 1 " + dataDir + "/postmaster.pid"

// TestUpgradePage installs the same holdfast again. The tests in e2e/compat and e2e/servers upgrade from releases.
func TestUpgradePage(t *testing.T) {
	s, page := newSite(t), manualtest.Read(t, "cluster/upgrade.md")
	hosts := s.deploy("", "")
	hosts[0].run(page.Span("holdfast config set holdfast.patch_window=22:00-23:30"))
	hosts[0].run(page.Span("holdfast config set holdfast.patch_window=off"))
	for _, h := range hosts {
		h.AddSuite(t, "security")
	}
	deploy := page.Block("--upgrade")
	s.shows(s.workstation.run(deploy.Text), deploy.Output)

	a := hosts[0].primary()
	upgrade := func(h *host) {
		before := h.run(postmaster)
		must(t, h.SSH.Upload(t.Context(), s.network.Binary, "/usr/local/bin/holdfast", 0o755))
		h.run(page.Span("holdfast node --config FILE --check"))
		h.run(page.Span("systemctl restart " + nodeUnit))
		h.awaitReady()
		s.shows(h.run(postmaster), before)
	}
	for _, h := range hosts {
		if h != a {
			upgrade(h)
		}
	}
	a.run(page.Span("holdfast switchover"))
	a.awaitReady()
	upgrade(a)

	before := map[*host]string{}
	for _, h := range hosts {
		before[h] = h.run(postmaster)
	}
	a.run(page.Span("holdfast restart --rolling"))
	for _, h := range hosts {
		if h.run(postmaster) == before[h] {
			t.Errorf("Postgres on %s did not restart", h.Name)
		}
	}

	// To PostgreSQL, a collation with another version looks like an upgrade of the library.
	a.primary().sql("app", `CREATE COLLATION english (provider = icu, locale = 'en'); CREATE TABLE words (word text COLLATE english PRIMARY KEY);
		UPDATE pg_collation SET collversion = '1' WHERE collname = 'english'`)
	a.run(page.Span("holdfast cluster stop"))
	a.run(page.Span("holdfast cluster start"))
	alarm := a.await(page.Span("holdfast status"), "…REFRESH…")
	s.shows(a.run(page.Span("holdfast database list")), "…en-US…")
	s.replace("DATABASE NAME", "DATABASE app")
	a.primary().sql("app", page.Span("REINDEX DATABASE NAME"))
	a.primary().sql("app", s.find(`(ALTER COLLATION \S+ REFRESH VERSION)`, alarm))
	a.awaitNoAlarm(page.Span("collation-version"))
	page.RequireAll()
}

func TestMajorUpgradePage(t *testing.T) {
	s, page := newSite(t), manualtest.Read(t, "cluster/major-upgrade.md")
	testenv.PinnedPostgres(t, 18) // the hosts have it as a package
	hosts := s.addThree("10.0.0")
	for _, h := range hosts {
		must(t, h.SSH.Install(t.Context(), "postgresql-common", "postgresql-client-"+s.major))
	}
	s.deployOnAdded(withStore+" --bin "+testenv.PinnedPostgres(t, 15), "--database shop")
	a := hosts[0]
	a.primary().sql("shop", "CREATE EXTENSION pg_stat_statements; CREATE TABLE invoices AS SELECT generate_series(1, 42) AS id")
	for _, h := range hosts {
		h.AddSuite(t, "next")
		h.run(page.Block("postgresql-18").Text)
		h.expectNoDebianCluster()
	}

	check := page.Block("Ready to upgrade")
	s.shows(a.run(check.Text), check.Output)
	out := a.answer(strings.Replace(check.Text, " --check", "", 1), "yes\n", 0)
	// The command polls, and may miss the shorter steps.
	steps := page.Block("running pg_upgrade").Output
	s.shows(out, s.find(`(running pg_upgrade\n)`, steps)+s.find(`(Cluster .*)`, steps))
	a.primary().sql("shop", s.find(`(ALTER EXTENSION \S+ UPDATE)`, out))
	s.shows(a.primary().sql("shop", "SELECT current_setting('server_version_num')::int / 10000, count(*) FROM invoices"), "18|42")
	s.shows(a.run(page.Span("holdfast status")), "…"+page.Span("s3://backups/pg/orders-pg18")+"…")
	a.awaitReady()

	page.Omit("holdfast upgrade --abort", "it needs a stalled upgrade, which e2e/upgrade arranges")
	page.Omit("holdfast cluster leave", "it needs an upgrade whose only standby is lost")
	page.Omit("docker build", "it needs a registry; e2e/chart builds that image")
	page.Omit("kubectl exec", "it needs Kubernetes; e2e/chart upgrades a release")
	page.RequireAll()
}
