package manual

import (
	"strings"
	"testing"

	"filippo.io/age"

	"github.com/holdfast-db/holdfast/internal/testutil/manualtest"
)

const countInvoices = "SELECT count(*) FROM invoices"

func TestBackupsPage(t *testing.T) {
	s, page := newSite(t), manualtest.Read(t, "cluster/backups.md")
	branches, undo := manualtest.Read(t, "cluster/branches.md"), manualtest.Read(t, "cluster/undo.md")
	hosts := s.deploy("", "")
	a := hosts[0]
	for _, h := range hosts {
		h.writeCredentials("/etc/holdfast/orders/s3-credentials")
		h.answer("cat >>"+nodeFile, s.fill(page.Block("archive:").Text), 0)
	}
	for _, h := range hosts {
		h.run(page.Span("holdfast node --config FILE --check"))
		h.run(page.Span("holdfast config reload"))
	}
	a.await("holdfast backup list", "…verified…")
	a.awaitNoAlarm(page.Span("archive-"), page.Span("backup-"))
	s.shows(a.run(page.Span("holdfast status")), "Archive: s3://backups/pg/orders…")

	a.primary().sql("app", "SET ROLE app; CREATE TABLE invoices (id int PRIMARY KEY) PARTITION BY RANGE (id); CREATE TABLE early PARTITION OF invoices DEFAULT; "+
		"INSERT INTO invoices SELECT generate_series(1, 42); CREATE TABLE invoice_lines (invoice int REFERENCES invoices)")
	id := newestBackup(s, a.run(page.Block("holdfast backup list").Text))
	before := strings.TrimSpace(a.run("sleep 1; date '+%F %T'; sleep 1"))
	s.replace("10 minutes ago", before, "2026-03-01 14:30", before, "20260301T020000", id, "pin ID", "pin "+id)
	a.primary().sql("app", "DROP TABLE invoices CASCADE")

	listed := a.run(undo.Block("holdfast changes --since").Text)
	a.run(s.find(`(holdfast undo \d+)`, listed) + " --yes")
	s.shows(a.primary().sql("app", countInvoices), "42")
	s.shows(a.primary().sql("app", "SELECT conname FROM pg_constraint WHERE confrelid <> 0 AND conparentid = 0"), "invoice_lines_invoice_fkey")

	restoreElsewhere(s, page)
	s.replace("10.0.0.9", a.Addr)
	a.write("scrub.sql", "DELETE FROM invoices WHERE id > 1")
	s.shows(a.run(branches.Block("--scrub").Text+"holdfast branch drop staging"), "…is scrubbed…")
	page.Omit("holdfast cluster deploy orders --keep-for 30d", "TestOperateFromAWorkstation changes the retention")
	verify := page.Block("holdfast backup verify")
	s.shows(a.run(verify.Text), verify.Output)
	a.run(page.Span("holdfast backup pin ID"))
	s.shows(a.run("holdfast backup list"), "…"+id+"…pinned…")
	s.shows(a.run(page.Span("holdfast backup prune --dry-run")), "…"+id+": it is within keep_for")
	a.run("mkdir /srv/copy; " + page.Span("holdfast backup copy") + " --to file:///srv/copy/orders; holdfast backup verify --from file:///srv/copy/orders")

	encrypt(s, page, hosts)
	s.workstation.run("mv /mnt/disk/s3/backups /mnt/disk/lost; mkdir /mnt/disk/s3/backups")
	a.run(page.Span("holdfast backup create --new-archive"))
	a.run("holdfast backup verify")
	page.RequireAll()
	branches.RequireAll()
}

func newestBackup(s *site, list string) string {
	s.t.Helper()
	return s.find(`(?s).*\b(\d{8}T\d{6})\b`, list)
}

func accessFlags(page *manualtest.Page) string {
	return page.Span("--endpoint") + " https://s3.example.com " + page.Span("--credentials-file") + " s3-credentials"
}

// restoreElsewhere uses the workstation, which has no node.yaml.
func restoreElsewhere(s *site, page *manualtest.Page) {
	w, restore := s.workstation, page.Block("holdfast restore")
	w.writeCredentials("s3-credentials")
	out := w.run(strings.TrimSpace(restore.Text) + " " + accessFlags(page))
	s.shows(out, restore.Output)
	w.run("cd /; " + s.find(`(?m)^ +(.*pg_ctl .*)$`, out) + " >/tmp/restored.log 2>&1")
	s.shows(w.run("cd /; runuser -u postgres -- psql -XAt -p 5433 app -c '"+countInvoices+"'"), "42")
}

func encrypt(s *site, page *manualtest.Page, hosts []*host) {
	page.Omit("age-keygen -o key.txt", "the test makes the key with age's library")
	key, err := age.GenerateHybridIdentity()
	must(s.t, err)
	for _, h := range hosts {
		h.write("/etc/holdfast/orders/key.txt", key.String()+"\n")
		h.answer("cat >>"+nodeFile, "  age_recipients: ["+key.Recipient().String()+"]\n  age_identity_file: /etc/holdfast/orders/key.txt\n", 0)
		h.run(page.Span("holdfast config reload"))
	}
	hosts[0].run("holdfast backup create")
	w, restore := s.workstation, "holdfast restore --from s3://backups/pg/orders --to /srv/decrypted "+accessFlags(page)
	w.answer(restore, "", 1)
	w.write("key.txt", key.String()+"\n")
	w.run(restore + " " + page.Span("--age-identity-file key.txt"))
}
