//go:build linux

package deploy

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/testutil/sshtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// The host has no systemd, so a restart of the proxy would fail the test.
func TestProxyFileFollowsTheMembers(t *testing.T) {
	testenv.SkipUnlessLong(t)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	web, dir := sshtest.New(t).Servers(t, "", "web")[0], t.TempDir()
	authority, err := pki.NewAuthority("orders", time.Now(), time.Hour)
	must(errors.Join(err, authority.Save(dir)))
	ca, err := os.ReadFile(filepath.Join(dir, "ca.crt"))
	must(err)
	members := []string{"10.0.0.1:7400", "10.0.0.2:7400", "10.0.0.4:7400"}
	d := &Deployment{Options: Options{Progress: func(string) {}}, nodes: []*node{{ca: ca}}, agents: members}
	for _, c := range []struct{ listed, want []string }{
		{[]string{"10.0.0.1:7400", "10.0.0.2:7400", "10.0.0.3:7400"}, members},
		{[]string{"10.0.0.1:7400"}, []string{"10.0.0.1:7400"}},
		{[]string{"db.example.com:7400"}, []string{"db.example.com:7400"}},
	} {
		p := &proxyHost{node: &node{ssh: web.SSH, isProxy: true, config: &config.Node{Cluster: "orders", Identity: "/tmp/orders"}}, settings: config.DefaultProxy()}
		p.found.unit, p.found.active = true, true
		p.settings.Cluster, p.settings.Agents, p.settings.Token, p.settings.CA = "orders", c.listed, "hfp_TEST", string(ca)
		p.text = append(p.settings.Encode("web"), "pool: true # ours\n"...)
		must(p.put(t.Context(), p.file(), p.text, 0o600))

		must(d.run(t.Context(), p.node, d.proxySteps(p)))
		text := web.Shell(t, `cat "$1"`, p.file())
		p.settings, err = config.ParseProxy(p.file(), []byte(text))
		must(err)
		if !slices.Equal(p.settings.Agents, c.want) || !strings.Contains(text, "# ours") || len(d.proxySteps(p)) > 0 {
			t.Errorf("the list %q became:\n%s", c.listed, text)
		}
	}
}
