package manual

import (
	"regexp"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/manualtest"
)

func TestInstallPage(t *testing.T) {
	s, page := newSite(t), manualtest.Read(t, "cluster/install.md")
	hosts := s.addThree("10.0.0")
	deployOverSSH(s, page)
	connectTheApplication(s, page)

	manageDatabases(s, hosts[1])
	for _, h := range hosts {
		h.await(psql("app", "SELECT name FROM pg_available_extensions WHERE installed_version IS NOT NULL"), "vector")
	}

	s.powerOff(hosts...)
	s.workstation.run("mv orders deployed; rm -r /mnt/disk/s3/backups/pg")
	setUpByHand(s, page.Block("holdfast cluster init").Text)
	page.RequireAll()
}

func manageDatabases(s *site, member *host) {
	page := manualtest.Read(s.t, "cluster/databases.md")
	s.shows(member.run(page.Block("holdfast database create shop").Text), "Created the database shop, which shop owns.")
	s.workstation.run(page.Block("--extension").Text)
	member.primary().sql("shop", "SET ROLE shop; "+page.Span("CREATE EXTENSION IF NOT EXISTS vector"))
}

func deployOverSSH(s *site, page *manualtest.Page) {
	w := s.workstation
	w.run(page.Block("holdfast cluster init").Text)
	w.write(page.Span("orders/s3-credentials"), page.Block("[default]").Text)
	w.write(page.Span("notify.yaml"), page.Block("webhook:").Text)
	s.shows(w.run(page.Block("--ssh-user").Text), page.Block("is accepting writes").Output)
	if _, sent := s.requests.Load("/services/T000/B000/XXXX"); !sent {
		s.t.Error("the webhook got no test notification")
	}
	status := w.run(page.Span("holdfast status --cluster orders"))
	s.shows(status, page.Span("Failover: ready"))
	s.shows(status, page.Block("sync standby").Output)
}

func connectTheApplication(s *site, page *manualtest.Page) {
	w, web := s.workstation, s.add("web", "web1")
	web.InstallPostgres(s.t)
	w.run(page.Block("--proxy").Text)
	w.run("scp -p orders/app.pgpass " + web.Addr + ":")
	const query = ` -XAtw -c "SELECT current_user, pg_is_in_recovery()"`
	address := strings.Replace(page.Span("127.0.0.1:6432"), ":", " -p ", 1)
	web.await("PGPASSFILE=app.pgpass psql -U app -h "+address+query, "app|f")
	dsn := page.Span("holdfast dsn --proxy --cluster orders")
	s.shows(w.run(dsn), "…jdbc:postgresql://127.0.0.1:6432/app…")
	s.shows(web.run("PGPASSFILE=app.pgpass psql '"+strings.TrimSpace(w.run(dsn+" --for libpq"))+"'"+query), "app|f")
	s.shows(web.run("holdfast dsn --proxy"), "…jdbc:postgresql://127.0.0.1:6432/app…")
	s.shows(w.run("cd orders; holdfast cluster deploy orders --dry-run"), "Checks passed.…")
}

func setUpByHand(s *site, clusterInit string) {
	page := manualtest.Read(s.t, "cluster/install-by-hand.md")
	hosts, w := s.addThree("10.0.0"), s.workstation
	for _, h := range hosts {
		h.installTarball()
		h.run(page.Block("postgresql-common").Text)
		h.expectNoDebianCluster()
	}
	s.copyNodeDirectories(w.run(strings.TrimSpace(clusterInit) + " " + page.Span("--notify notify.yaml")))
	for _, h := range hosts {
		h.writeCredentials("/etc/holdfast/orders/" + page.Span("s3-credentials"))
		h.run(page.Block("--no-block").Text)
	}
	hosts[0].awaitReady()
	printed := strings.Fields(hosts[1].run(page.Block("holdfast database create").Text))
	s.shows(w.run(`PGPASSWORD=`+printed[len(printed)-1]+` psql -XAtw -h 10.0.0.1,10.0.0.2,10.0.0.3 "user=app target_session_attrs=primary" -c "SELECT current_database()"`), "app")
	page.Span("holdfast cluster init")
	page.Span("holdfast status") // awaitReady has run it
	page.RequireAll()
}

// copyNodeDirectories runs the commands that `cluster init` has printed for that.
func (s *site) copyNodeDirectories(printed string) {
	s.t.Helper()
	s.workstation.run(strings.Join(regexp.MustCompile(`(?m)^ +ssh root@.*$`).FindAllString(printed, -1), "\n"))
}

func (h *host) expectNoDebianCluster() {
	h.site.t.Helper()
	if clusters := h.run("pg_lsclusters -h"); clusters != "" {
		h.site.t.Errorf("the package created a cluster of its own on %s: %s", h.Name, clusters)
	}
}
