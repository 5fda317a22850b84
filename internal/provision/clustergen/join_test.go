package clustergen

import (
	"errors"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/pki"
)

const joinTemplate = `
cluster: orders
node: a
state: /state
run: /run/orders
identity: /etc/orders
members:
  - {name: a, address: "10.0.0.1:7401", postgres: "10.0.0.1:5433", zone: x}
postgres:
  data: /data
  replication_port: 5434
  tls: {cert: /etc/pg.crt, key: /etc/pg.key}
  settings: {search_path: "", jit: off, log_file_mode: "0640", log_temp_files: 0, log_line_prefix: "%m [%p]: "}
hooks: {on_role_change: [/bin/move-ip, "on"]}
archive: {url: "file:///backups", keep_for: forever, backup_at: "02:30", copy_to: "file:///copy"}
http: {listen: "10.0.0.1:7480", token: /etc/token}
`

func TestJoin(t *testing.T) {
	dir := t.TempDir()
	j := Join{Dir: dir, From: filepath.Join(dir, "a.yaml")}
	ca, err := pki.NewAuthority("orders", time.Now(), time.Hour)
	if err = errors.Join(err, ca.Save(dir), os.WriteFile(j.From, []byte(joinTemplate), 0o600)); err != nil {
		t.Fatal(err)
	}
	memberID := func() string { id, _ := pki.LoadIdentity(filepath.Join(dir, "b")); return id.MemberID() }

	c, err := j.Write("b=fd00::2,zone=no")
	if err != nil {
		t.Fatal(err)
	}
	template, _ := readNode(j.From)
	if self, _ := c.Self(); self.Postgres != "[fd00::2]:5433" || self.Zone != "no" || c.HTTP.Listen != "[fd00::2]:7480" ||
		!maps.Equal(c.Postgres.Settings, template.Postgres.Settings) {
		t.Errorf("configuration %+v", c)
	}
	if !reflect.DeepEqual(c.Postgres, template.Postgres) || !reflect.DeepEqual(c.Hooks, template.Hooks) || !reflect.DeepEqual(c.Archive, template.Archive) {
		t.Errorf("got %+v from the template %+v", c, template)
	}
	first := memberID()
	if _, err := j.Write("b=fd00::2,zone=no"); err != nil || first == "" || memberID() != first {
		t.Errorf("a repeated join changed ID %q to %q: %v", first, memberID(), err)
	}
	if _, err := j.Write("b=10.0.0.3"); !errors.Is(err, ErrExists) {
		t.Errorf("name in use: %v", err)
	}
	j.Replace = true
	if _, err := j.Write("b=10.0.0.3"); err != nil || memberID() == first {
		t.Errorf("a replacement kept the ID: %v", err)
	}
	if c, err := (Join{Dir: dir}).Write("w=10.0.0.4,witness"); err != nil || len(c.Members) != 3 || c.Postgres.Data != "" || c.Hooks.OnRoleChange != nil {
		t.Errorf("witness %+v: %v", c, err)
	}
}
