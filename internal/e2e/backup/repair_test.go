package backup

import (
	"bytes"
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

var repairedLine = regexp.MustCompile(`repaired the data directory.* bytes=(\d+) written_bytes=(\d+) network_bytes=(\d+) wal_bytes=(\d+)`)

// repairs returns what the agent has logged of each repair: the size, and the bytes written, exchanged and of WAL.
func repairs(n *clustertest.Node) (all [][4]float64) {
	log, _ := os.ReadFile(n.LogFile())
	for _, m := range repairedLine.FindAllStringSubmatch(string(log), -1) {
		var numbers [4]float64
		for i := range numbers {
			numbers[i], _ = strconv.ParseFloat(m[i+1], 64)
		}
		all = append(all, numbers)
	}
	return all
}

func TestReinitRepairs(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newPatientCluster(t, clustertest.Options{})
	c.Bootstrap()
	c.FillForRebuild(30)
	load, n := c.StartLoad(), c.Standbys()[0]
	reinit := func(flags ...string) (former string) {
		c.AwaitHealthy()
		former = n.Incarnation()
		c.Primary().MustRun(append([]string{"reinit", n.Name}, flags...)...)
		return former
	}
	work := n.DataDir() + ".holdfast-new"
	for _, step := range []string{work + "/holdfast-repair", work + "/pg_wal/archive_status", work + "/backup_label", n.StateDir() + "/incarnation.next"} {
		former := reinit()
		n.KillAt(step, former)
		if _, err := os.Stat(work + "/holdfast-repair/pg_control"); err == nil && c.asOwnerOf(work, "pg_ctl", "start", "-l", os.DevNull, "-D", work) == nil {
			t.Fatalf("pg_ctl started what was left at %s", step)
		}
		n.Start()
		n.AwaitRebuild(former)
	}
	n.CheckRebuilt()
	c.wantText(c.log(n), "resumed=true")
	if done := repairs(n); len(done) < 4 || done[0][2] > done[0][0]/10 {
		t.Errorf("want four repairs that exchange less than a tenth of the data, got %.0f", done)
	}

	n = c.Standbys()[0]
	n.AwaitRebuild(reinit("--full"))
	if len(repairs(n)) != 0 {
		t.Error("--full made a repair")
	}
	n.AwaitRebuild(reinit())
	if len(repairs(n)) != 1 {
		t.Error("--full outlasted its rebuild")
	}
	n.CheckRebuilt()
	load.Verify()
}

// After a bulk load, nearly every page of a standby lacks hint bits that the primary's has, and
// pg_wal is as large as the database. Neither may be written again to repair one page.
func TestReinitWritesLittle(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newPagesCluster(t, clustertest.Options{})
	c.createTables("t1")
	c.Primary().Exec("postgres", "CREATE EXTENSION amcheck SCHEMA public", `CREATE TABLE public.bulk (n int, v text);
		INSERT INTO public.bulk SELECT n, encode(sha512(n::text::bytea), 'base64') FROM generate_series(1, 900000) n`,
		"ALTER TABLE public.bulk ADD PRIMARY KEY (n)")
	end := c.Primary().Exec("postgres", "SELECT pg_current_wal_flush_lsn()")
	for i, n := range c.Standbys() {
		c.awaitTrue(n, "SELECT pg_last_wal_replay_lsn() >= '"+end+"'")
		c.AwaitHealthy()
		former, args := n.Incarnation(), []string{"reinit", n.Name}
		if i == 1 { // the first is healthy
			n.Exec("postgres", "CHECKPOINT")
			c.damageRelation(n, "public.t1", zeroBlock)
			args = append(args, "--no-check")
		}
		c.Primary().MustRun(args...)
		n.AwaitRebuild(former)
		c.awaitRows(n, "t1")
		saved, _ := filepath.Glob(filepath.Join(n.StateDir(), "aside", "*", "0*"))
		done := repairs(n)[0]
		size, written := done[0], done[1]+done[3]
		t.Logf("%s: %.0f MB of pages and %.0f MB of WAL for %.0f MB; %d segments saved", n.Name, done[1]/1e6, done[3]/1e6, size/1e6, len(saved))
		if written > 0.3*size || len(saved) > 0 {
			t.Errorf("%s wrote %.0f%% of its size, and saved %v", n.Name, 100*written/size, saved)
		}
	}
	c.Standbys()[0].CheckRebuilt()
	c.checkPages(0)
}

// TestReinitKeepsTheOnlyGoodPage rebuilds both standbys after damage that no check has found yet.
func TestReinitKeepsTheOnlyGoodPage(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newPagesCluster(t, clustertest.Options{})
	c.createTables("t1")
	primary, standbys := c.Primary(), c.Standbys()
	c.needConsent()
	c.damageRelation(primary, "public.t1", zeroBlock)
	for _, n := range standbys {
		c.AwaitHealthy()
		former := n.Incarnation()
		primary.MustRun("reinit", n.Name)
		n.AwaitRebuild(former)
		c.awaitRows(n, "t1")
	}
}

// A standby that lacks WAL does not copy damage that no check has found yet.
func TestAutomaticRebuildChecksItsSource(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newCatchUpCluster(t, false, "--profile", "patient")
	c.createTables("t1")
	c.needConsent()
	c.damageRelation(c.Primary(), "public.t1", zeroBlock)
	c.AwaitHealthy()
	n := c.Standbys()[0]
	former := n.Incarnation()
	n.Kill()
	c.churn(2)
	missed := c.walEnd()
	c.churn(8)
	c.removeWAL(missed)
	n.Start()
	c.awaitLog(n, "has damaged pages, so it is not copied")
	n.AwaitRebuild(former)
	c.awaitRows(n, "t1")
}

// A rebuild that nobody checked for keeps the page that it empties, and the damage is found.
func TestRepairKeepsAnEmptiedPage(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newPagesCluster(t, clustertest.Options{})
	c.createTables("t1")
	primary, n := c.Primary(), c.Standbys()[0]
	n.Exec("postgres", "CHECKPOINT")
	own, err := os.ReadFile(filepath.Join(n.DataDir(), n.Exec(clustertest.AppUser, "SELECT pg_relation_filepath('public.t1')")))
	c.must(err)
	c.damageRelation(primary, "public.t1", zeroBlock)
	primary.MustRun("reinit", n.Name, "--no-check")
	c.awaitLog(n, "repaired the data directory")
	kept, err := filepath.Glob(filepath.Join(n.Dir(), "state", "replaced-pages", "*"))
	if err != nil || len(kept) != 1 {
		t.Fatalf("kept %v: %v", kept, err)
	}
	if page, err := os.ReadFile(kept[0]); err != nil || len(page) != 8192 || !bytes.Contains(own, page) {
		t.Errorf("%s is not the standby's page: %v", kept[0], err)
	}
	c.awaitLog(primary, "pages-damaged")
	c.awaitAlarm("pages-replaced", true)
	c.must(os.RemoveAll(filepath.Dir(kept[0])))
	c.awaitAlarm("pages-replaced", false)
}

func TestReinitRefusesWithoutASoundSource(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newPagesCluster(t, clustertest.Options{})
	c.createTables("t1", "t2")
	primary, standbys := c.Primary(), c.Standbys()
	c.damageRelation(primary, "public.t1", zeroBlock)
	c.damageRelation(standbys[0], "public.t2", zeroBlock)
	primary.MustRun("pause") // or the damaged standby may repair itself first, and be a sound source
	if r := primary.Run("reinit", standbys[1].Name); r.Code != 4 || !strings.Contains(r.Stderr, "every other member has damaged pages") {
		t.Errorf("reinit of the only sound member: %s", r)
	}
}

func TestStandbyWithoutControlFile(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := newPatientCluster(t, clustertest.Options{})
	c.Bootstrap()
	c.FillForRebuild(5)
	n := c.Standbys()[0]
	for _, damage := range []func(string) error{os.Remove, func(path string) error { return os.WriteFile(path, make([]byte, 8192), 0o600) }} {
		c.AwaitHealthy()
		former := n.Incarnation()
		n.Kill()
		c.must(damage(filepath.Join(n.DataDir(), "global", "pg_control")))
		n.Start()
		n.AwaitRebuild(former)
	}
	n.CheckRebuilt()
	log, err := os.ReadFile(n.LogFile())
	c.must(err)
	if since := log[bytes.LastIndex(log, []byte("repaired the data directory")):]; bytes.Contains(since, []byte("kind=config-invalid")) {
		t.Error("the repaired directory was blamed for the old one's damage")
	}
}

// BenchmarkRepair rebuilds a standby that has missed an update of 1 % of the rows and whose hint bits
// differ on every page, and then rebuilds it with --full. A rebuild ends when its directory is installed.
// Memory is the peak resident size of the two agents. All three members share this machine.
//
//	HOLDFAST_BENCH_MB=1024 go test ./internal/e2e/backup -run '^$' -bench Repair -benchtime 1x -timeout 2h
func BenchmarkRepair(b *testing.B) {
	megabytes, err := strconv.Atoi(cmp.Or(os.Getenv("HOLDFAST_BENCH_MB"), "100"))
	if err != nil {
		b.Fatal(err)
	}
	c := clustertest.Start(b, clustertest.Patient)
	c.FillForRebuild(megabytes)
	primary, n := c.Primary(), c.Standbys()[0]
	rebuild := func(flags ...string) float64 {
		former, began := n.Incarnation(), time.Now()
		primary.MustRun(append([]string{"reinit", n.Name}, flags...)...)
		primary.Run("unfence", n.Name)
		for now := former; now == former || now == ""; now = n.Incarnation() {
			time.Sleep(20 * time.Millisecond)
			if time.Since(began) > time.Hour {
				b.Fatal("the rebuild has not ended")
			}
		}
		return time.Since(began).Seconds()
	}
	c.AwaitHealthy()
	primary.MustRun("fence", n.Name)
	for from := 0; from < megabytes*7000; from += 700000 {
		primary.Exec("postgres", fmt.Sprintf("UPDATE public.bulk SET v = reverse(v) WHERE n > %d AND n <= %d", from, from+min(7000, megabytes*70)))
	}
	b.ReportMetric(rebuild(), "repair-s")
	r := repairs(n)[0]
	b.ReportMetric(100*r[1]/r[0], "%-written")
	b.ReportMetric(100*(r[2]+r[3])/r[0], "%-network")
	b.ReportMetric(n.PeakMemory(), "standby-peak-MB")
	b.ReportMetric(primary.PeakMemory(), "source-peak-MB")
	n.CheckRebuilt()
	primary, n = n, primary
	b.ReportMetric(rebuild("--full"), "full-s")
	b.ReportMetric(0, "ns/op")
}
