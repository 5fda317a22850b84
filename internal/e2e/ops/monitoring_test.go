package ops

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const year = 365 * 24 * time.Hour

// awaitAlarmCount waits until exactly want members have the alarm.
func awaitAlarmCount(c *clustertest.Cluster, kind alarm.Kind, want int) {
	c.Await(fmt.Sprintf("%d %s alarms", want, kind), func(s api.Status) bool {
		count := 0
		for _, m := range s.Members {
			if m.Alarms[kind] != "" {
				count++
			}
		}
		return count == want
	})
}

// logRoles configures a hook that records each role and then runs script.
func logRoles(n *clustertest.Node, script string) {
	n.EditConfig(func(s string) string {
		s, _, _ = strings.Cut(s, "\nhooks:")
		return s + fmt.Sprintf("\nhooks:\n  timeout: 5m\n  on_role_change: [/bin/sh, -c, 'echo $HOLDFAST_ROLE >>$0; %s', %s/roles]\n", script, n.Dir())
	})
}

func awaitRoles(c *clustertest.Cluster, n *clustertest.Node, last string) {
	c.Eventually("the hook of "+n.Name+" to see "+last, func() error {
		text, _ := os.ReadFile(filepath.Join(n.Dir(), "roles"))
		if got := strings.Join(strings.Fields(string(text)), " "); !strings.HasSuffix(got, last) {
			return errors.New("it saw " + got)
		}
		return nil
	})
}

func TestRenewalServerCertificateAndHook(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{})
	load := c.StartLoad()
	old := c.Primary()
	old.MustRun("cert", "renew", c.InitDir, "--days", "3")
	awaitAlarmCount(c, "cert-expiry", 3)
	t.Log(old.MustRun("cert", "renew", c.InitDir))
	awaitAlarmCount(c, "cert-expiry", 0)
	for _, n := range c.Nodes {
		n.SetServerCertificate(year)
		logRoles(n, "[ $HOLDFAST_ROLE != primary ] || sleep 300") // a failover must not wait for it
		if out := n.MustRun("config", "reload"); strings.Contains(out, "Pending") {
			t.Errorf("reload: %s", out)
		}
		c.Eventually("verify-full on "+n.Name, n.VerifyFull)
	}
	awaitRoles(c, old, "primary")
	writeText(t, filepath.Join(old.EtcDir(), "db.key"), "damaged")
	for _, args := range [][]string{{"config", "reload"}, {"node", "--check"}} {
		if r := old.Run(args...); r.Code == 0 || !strings.Contains(r.Stderr, "db.key") || old.VerifyFull() != nil {
			t.Errorf("%v must refuse a damaged key and change nothing: %s", args, r)
		}
	}
	c.ReconnectStandbys()
	c.AwaitHealthy()
	load.Verify()

	old.StopAgent() // its guard stops Postgres
	awaitRoles(c, c.Primary(), "replica primary")
	awaitRoles(c, old, "primary offline")
	logRoles(old, "exit 1")
	old.Start()
	awaitRoles(c, old, "replica")
	awaitAlarmCount(c, "hook-failed", 1)
	awaitAlarmCount(c, "server-cert", 1)
	t.Log(old.MustRun("status", "--verbose"))
	t.Run("metrics", func(t *testing.T) {
		_, metrics, _ := old.Get("/metrics")
		for _, name := range []string{"certificate_expiry_timestamp_seconds", "disk_free_bytes", "hook_failures_total"} {
			if len(captures(name+`\{.*\} ([1-9])`, metrics)) == 0 {
				t.Errorf("no positive %s in\n%s", name, metrics)
			}
		}
		promtool(t, metrics, "check", "metrics")
	})
}

// setExpiry reissues the certificate in path.
func setExpiry(t *testing.T, ca *pki.CA, path string, expiry time.Time) {
	t.Helper()
	certs, err := pki.ParseCertificates([]byte(fileText(t, path)))
	if err != nil {
		t.Fatal(err)
	}
	text, err := ca.Renew(certs[0], expiry)
	if err != nil {
		t.Fatal(err)
	}
	writeText(t, path, string(text))
}

func TestEveryCertificateExpires(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{})
	load := c.StartLoad()
	past := time.Now().Add(-time.Minute)
	expireCA := func(path string) *pki.CA {
		ca, err := pki.ParseCA([]byte(fileText(t, path+".crt")), []byte(fileText(t, path+".key")))
		if err != nil {
			t.Fatal(err)
		}
		setExpiry(t, ca, path+".crt", past)
		return ca
	}
	ca := expireCA(filepath.Join(c.InitDir, "ca"))
	for _, n := range c.Nodes {
		n.Kill()
		expireCA(filepath.Join(n.StateDir(), "replication-ca"))
		setExpiry(t, ca, filepath.Join(c.InitDir, n.Name, "ca.crt"), past)
		setExpiry(t, ca, filepath.Join(c.InitDir, n.Name, "node.crt"), past)
		n.Install(filepath.Join(c.InitDir, n.Name))
	}
	a := c.Nodes[0]
	if r := a.Run("node", "--check"); r.Code == 0 || !strings.Contains(r.Stderr, "cert renew") {
		t.Errorf("--check must name the remedy: %s", r)
	}
	if r := a.Run("cert", "renew", c.InitDir); r.Code == 0 || strings.Count(r.Stdout, "scp ") != 3 {
		t.Errorf("want instructions for three hosts: %s", r)
	}
	for _, n := range c.Nodes {
		n.Install(filepath.Join(c.InitDir, n.Name))
		n.Start()
	}
	c.AwaitHealthy()
	awaitAlarmCount(c, "cert-expiry", 0)

	t.Log(a.MustRun("cert", "renew", c.InitDir, "--offline", "--days", "1"))
	a.Install(filepath.Join(c.InitDir, a.Name))
	a.MustRun("config", "reload")
	awaitAlarmCount(c, "cert-expiry", 1)

	// The member list comes from the cluster, not from the directory.
	c.AddNode("w")
	c.StartJoin("w,witness")
	c.AwaitMembers("a", "b", "c", "w")
	a.MustRun("cluster", "leave", "c", "--yes")
	if err := os.RemoveAll(filepath.Join(c.InitDir, "w")); err != nil {
		t.Fatal(err)
	}
	if out := a.MustRun("cert", "renew", c.InitDir); strings.Join(captures(`(\w+): renewed`, out), "") != "abw" {
		t.Errorf("want a, b and w renewed: %s", out)
	}

	primary := c.Primary()
	primary.SetServerCertificate(68 * time.Second) // it is withdrawn a minute early
	primary.MustRun("config", "reload")
	c.Eventually("verify-full", primary.VerifyFull)
	awaitAlarmCount(c, "server-cert", 1)
	c.ReconnectStandbys()
	if primary.VerifyFull() == nil {
		t.Error("the expiring certificate is still in use")
	}
	load.Verify()
}

func TestDiskForecastAndAlarm(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.New(t, clustertest.Options{Nodes: []string{"a"}})
	n := c.Nodes[0]
	if out, err := exec.CommandContext(t.Context(), "mount", "-t", "tmpfs", "-o", "size=1g,mode=755", "tmpfs", n.Dir()).CombinedOutput(); err != nil {
		t.Skipf("cannot mount a small disk: %s", out)
	}
	t.Cleanup(func() { _ = exec.CommandContext(context.Background(), "umount", "--lazy", n.Dir()).Run() })
	n.Install(filepath.Join(c.InitDir, n.Name))
	if err := os.Mkdir(n.StateDir(), 0o700); err != nil {
		t.Fatal(err)
	}
	var samples []string // as an earlier agent left them: 1 MB an hour
	for hour := range int64(24) {
		samples = append(samples, fmt.Sprintf(`{"time":%d,"used":%d}`, time.Now().Unix()-(24-hour)*3600, hour<<20))
	}
	writeText(t, filepath.Join(n.StateDir(), "disk-usage.json"), `{"format":1,"volumes":{"data":[`+strings.Join(samples, ",")+"]}}")
	c.Bootstrap()
	awaitAlarmCount(c, "disk-space", 0)
	if err := exec.CommandContext(t.Context(), "fallocate", "-l", "600M", filepath.Join(n.Dir(), "filler")).Run(); err != nil {
		t.Fatal(err)
	}
	awaitAlarmCount(c, "disk-space", 1)
	status := n.MustRun("status")
	t.Log(status)
	if _, metrics, _ := n.Get("/metrics"); !strings.Contains(status, "+24 MB a day") || !strings.Contains(metrics, "holdfast_disk_until_full_seconds{") {
		t.Errorf("no forecast in status or in\n%s", metrics)
	}
}

// Open connections outlive their certificates, so only the next reconnect would show the fault.
func TestExpiredCertificateIsNotReady(t *testing.T) {
	testenv.SkipUnlessLong(t)
	c := clustertest.Start(t, clustertest.Options{Nodes: []string{"a", "b", "w,witness"}})
	c.Await("readiness", func(s api.Status) bool { return s.FailoverReady })
	path := filepath.Join(c.InitDir, "ca")
	ca, err := pki.ParseCA([]byte(fileText(t, path+".crt")), []byte(fileText(t, path+".key")))
	if err != nil {
		t.Fatal(err)
	}
	for _, n := range c.Nodes[1:] {
		setExpiry(t, ca, filepath.Join(n.EtcDir(), "node.crt"), time.Now().Add(5*time.Second))
		n.MustRun("config", "reload")
		c.Await("the expiry", func(s api.Status) bool {
			return !s.FailoverReady && strings.HasPrefix(s.FailoverReason, n.Name+" could not restart: its node certificate has expired")
		})
		n.Install(filepath.Join(c.InitDir, n.Name))
		n.MustRun("config", "reload")
		c.Await("readiness", func(s api.Status) bool { return s.FailoverReady })
	}
}
