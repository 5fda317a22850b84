package pod

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/process"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func testPod(t *testing.T, name string) (Options, *config.Node) {
	dir := t.TempDir()
	o := Options{Name: name, Namespace: "shop", IP: netip.IPv6Loopback(), Memory: 4 << 30,
		BaseConfig: dir + "/base.yaml", Config: dir + "/node.yaml", CADir: dir, Log: slog.New(slog.DiscardHandler)}
	check(t, os.WriteFile(o.BaseConfig, fmt.Appendf(nil, `state: %[1]s/state
run: %[1]s/run
identity: %[1]s/identity
archive: {url: "s3://b/p", backup_at: "02:30", path_style: false}
postgres:
  data: %[1]s/data
  hba: ['hostssl "a b" all ::/0 scram-sha-256 # note']
  settings: {work_mem: 7MB, jit: off, log_line_prefix: "%%m [%%p]: ", search_path: '"$user", x', a.b: "", a.c: "null", a.d: 'x\y', a.e: "? *"}`, dir), 0o600))
	c, err := o.nodeConfig()
	check(t, err)
	return o, c
}

func TestNodeConfig(t *testing.T) {
	o, c := testPod(t, "my-db-4")
	self, _ := c.Self()
	if c.Cluster != "my-db" || len(c.Members) != 4 || self.Postgres != "my-db-4.my-db-pods.shop.svc:5432" || c.BindAddress(self.Address) != "[::]:7400" {
		t.Errorf("got %+v", c)
	}
	if s := c.Postgres.Settings; s["shared_buffers"] != "1GB" || s["work_mem"] != "7MB" {
		t.Errorf("got settings %v", s)
	}
	running, err := o.writeConfig(c)
	check(t, err)
	text, err := os.ReadFile(running.File()) // as the agent's check of its file does
	check(t, err)
	saved, err := config.ParseNode(o.Config, text)
	check(t, err)
	if keys := c.Differs(saved); len(keys) > 0 {
		t.Errorf("saving changed %v:\n%s", keys, text)
	}
	for _, o.Name = range []string{"", "7", "db", "db-x", "-1"} {
		if _, err := o.nodeConfig(); err == nil {
			t.Errorf("accepted the pod name %q", o.Name)
		}
	}
}

func TestPrepare(t *testing.T) {
	for name, ids := range map[string][]string{"db-2": {"", "1", "2"}, "db-3": {"1", "2"}} {
		o, c := testPod(t, name)
		expired, err := pki.NewAuthority("db", time.Now().AddDate(-1, 0, 0), time.Hour)
		check(t, err)
		check(t, errors.Join(expired.Save(o.CADir), os.Mkdir(c.Postgres.Data, 0o700), os.Chmod(c.Postgres.Data, 0o770), os.Mkdir(c.Run, 0o700)))
		for _, want := range ids {
			check(t, volume{c}.prepare(o.CADir))
			id, err := pki.LoadIdentity(c.Identity)
			check(t, err)
			live, err := pki.NewLiveIdentity(c.Identity, id)
			check(t, err)
			check(t, live.Reload()) // verifies the chain
			if id.MemberID() != want || string(pki.OriginalCA(id.CAPEM)) != string(expired.CertPEM) {
				t.Errorf("%s: member ID %q, want %q and the original CA", name, id.MemberID(), want)
			}
			check(t, volume{c}.nextMember())
		}
		if info, err := os.Stat(c.Postgres.Data); err != nil || info.Mode().Perm() != 0o700 {
			t.Errorf("data directory: %v, %v", info, err)
		}
		if _, err := os.Stat(c.Run); err == nil {
			t.Error("the previous container's runtime directory is left")
		}
	}
}

func TestVolumeLock(t *testing.T) {
	o, c := testPod(t, "db-0")
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	check(t, volume{c}.lock(ctx, o.Log))
	if err := (volume{c}).lock(ctx, o.Log); !errors.Is(err, context.Canceled) {
		t.Errorf("a second container got %v, want it to wait", err)
	}
}

func TestBootstrapsAlone(t *testing.T) {
	expect := func(c *config.Node, single, want bool) {
		t.Helper()
		if got, err := (volume{c}).bootstrapsAlone(func() (bool, error) { return single, nil }); got != want || err != nil {
			t.Errorf("%s with single = %v: got %v, %v", c.Node, single, got, err)
		}
	}
	_, second := testPod(t, "db-1")
	expect(second, true, false)
	for _, single := range []bool{true, false} {
		_, c := testPod(t, "db-0")
		expect(c, !single, !single)
		expect(c, single, single)
		check(t, errors.Join(os.MkdirAll(process.VoterDir(c), 0o700), os.WriteFile(process.VoterDir(c)+"/voter", nil, 0o600)))
		expect(c, !single, single)
		check(t, errors.Join(os.RemoveAll(c.State), os.Mkdir(c.Postgres.Data, 0o700)))
		expect(c, !single, single)
		check(t, volume{c}.nextMember())
		expect(c, true, false)
	}
}

func TestReadNotify(t *testing.T) {
	const url, email = "https://h.example.com/s3cr3t", "notify: {email: {server: 'h:587', from: a@h, to: b@h, user: u, password_file: DIR/smtp}}"
	for _, c := range []struct {
		keys map[string]string
		want string // the error, or else the receivers
	}{
		{nil, "missing or empty"},
		{map[string]string{"webhook": url + "\n", "ping": url + "2"}, "[webhook ping]"},
		{map[string]string{"webhook": url, "Ping": url}, "unknown key Ping"},
		{map[string]string{"webhook": url, "ping": "\n"}, "ping is empty"},
		{map[string]string{"webhook": "s3cr3t"}, "webhook: give the whole URL"},
		{map[string]string{"notify.yaml": "webhook: " + url}, "unknown key"},
		{map[string]string{"notify.yaml": email}, "email.password_file"},
		{map[string]string{"notify.yaml": email, "smtp": "s3cr3t", "ping": url}, "[email ping]"},
	} {
		dir := t.TempDir()
		check(t, os.Mkdir(dir+"/..data", 0o700))
		for key, text := range c.keys {
			check(t, os.WriteFile(dir+"/"+key, []byte(strings.ReplaceAll(text, "DIR", dir)), 0o600))
		}
		s, err := readNotify(dir)
		var channels []notify.Channel
		for _, r := range s.Receivers() {
			channels = append(channels, r.Channel)
		}
		if got := fmt.Sprint(channels, err); !strings.Contains(got, c.want) || strings.Contains(got, "s3cr3t") || s.Enabled() == (err != nil) {
			t.Errorf("%v: got %s, want %s", c.keys, got, c.want)
		}
	}
}
