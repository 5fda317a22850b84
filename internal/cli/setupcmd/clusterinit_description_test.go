package setupcmd

import (
	"bytes"
	"encoding/json"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"filippo.io/age"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/description"
	"github.com/holdfast-db/holdfast/internal/testutil/clitest"
)

// everyKey is a node.yaml with no value at its default. Nothing contacts its buckets or URLs.
const everyKey = `
cluster: shop
node: a
state: /srv/state
run: /srv/run
identity: /srv/etc
profile: patient
mode: required
k: 2
cross_zone: true
listen: 0.0.0.0
members:
  - {name: a, address: '10.0.0.1:7401', postgres: '10.0.0.1:5433', zone: x, priority: 2}
  - {name: b, address: '10.0.0.2:7401', postgres: '10.0.0.2:5433', zone: y}
  - {name: c, address: '10.0.0.3:7401', postgres: '10.0.0.3:5433', zone: z}
postgres:
  bin: /opt/pg/bin
  data: /srv/data
  user: pg
  settings: {work_mem: 9MB, shared_buffers: 64GB, archive_command: 'push %p'}
  hba: [hostssl app app 10.0.0.0/24 scram-sha-256]
  slot_cap: 3GB
  replication_port: 5440
  tls: {cert: /srv/etc/server.crt, key: /srv/etc/server.key, ca: /srv/ca.crt}
http: {listen: '10.0.0.1:7481', token: /srv/etc/token}
timing: {degrade: 20s, remove: 3s}
hooks: {on_role_change: [/bin/move-ip, eth0], timeout: 5s}
replay: {max_delay: 9s, throttle_commits: true}
page_check: {every: 3d, rate: 5MB}
notify:
  webhook: http://127.0.0.1:1/hunter2
  format: json
  ping: http://127.0.0.1:1/ping/hunter2
  command: [/bin/page]
  repeat: 1h
  email: {server: '127.0.0.1:1', tls: starttls, from: a@example.com, to: [b@example.com], user: u, password_file: /srv/etc/smtp}
archive:
  url: s3://one/pg
  endpoint: http://127.0.0.1:1
  region: r1
  path_style: false
  ca_file: /srv/s3.crt
  credentials_file: /srv/etc/s3
  profile: p1
  location: l1
  age_recipients: [RECIPIENT]
  age_identity_file: /srv/etc/age
  interval: 1s
  check_every: 1min
  backup_every: 12h
  full_every: 3d
  backup_at: '02:30'
  verify_every: 2d
  verify_dir: /srv/verify
  compression: gzip
  keep: 5
  keep_for: 30d
  copy_to: {url: 's3://two/pg', endpoint: 'http://127.0.0.1:2', region: r2, path_style: true, ca_file: /srv/s3b.crt,
    credentials_file: /srv/etc/s3b, profile: p2, location: l2, interval: 5min}
`

// describedArchive is a directory archive with the description of everyKey.
type describedArchive struct {
	t       *testing.T
	options archive.Options
	old     *config.Node
	keyFile string
}

func newDescribedArchive(t *testing.T, encrypted bool, edit func(archive.ConfigFiles)) describedArchive {
	t.Setenv("AWS_EC2_METADATA_DISABLED", "true")
	s := describedArchive{t: t, keyFile: filepath.Join(t.TempDir(), "key")}
	key, err := age.GenerateHybridIdentity()
	s.must(err)
	s.must(os.WriteFile(s.keyFile, []byte(key.String()), 0o600))
	s.old, err = config.ParseNode("old.yaml", []byte(strings.Replace(everyKey, "RECIPIENT", key.Recipient().String(), 1)))
	s.must(err)
	s.options.URL = "file://" + t.TempDir() + "/shop"
	if encrypted {
		s.options.AgeRecipients = s.old.Archive.AgeRecipients
	}
	d := description.OfCluster(*s.old, cluster.ClusterState{Mode: cluster.Required, WantK: 2, CrossZone: true,
		Settings: cluster.Settings{Values: map[string]string{"effective_cache_size": "9GB"}, HBA: []string{"host all all all reject"}},
		Proxies:  []cluster.ProxyCredential{{Name: "web", Roles: []string{"app"}}}})
	d.Major, d.Extensions = 17, description.Extensions{Packages: []string{"pgvector", "bad+"}, Unpackaged: []string{"own"}, Locales: []string{"sv_SE.UTF-8", "bad;"}}
	files := archive.ConfigFiles{"postgresql.conf": []byte("#"), archive.DescriptionFile: d.Encode()}
	if edit != nil {
		edit(files)
	}
	a, err := archive.OpenURL(t.Context(), s.options)
	s.must(err)
	_, err = a.PutSettings(t.Context(), 1, 1, files)
	s.must(err)
	return s
}

func (s describedArchive) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

var threeNewNodes = []string{"--node", "a=10.0.1.1,zone=x", "--node", "b=10.0.1.2,zone=y", "--node", "c=10.0.1.3,zone=z"}

func (s describedArchive) run(flags ...string) (dir, output string) {
	s.t.Helper()
	dir = filepath.Join(s.t.TempDir(), "new")
	var out, errs bytes.Buffer
	args := append([]string{"cluster", "init", "shop", "--out", dir, "--archive", "none", "--from-archive", s.options.URL}, flags...)
	if code := clitest.Run(s.t.Context(), Commands, command.Env{Args: args, Stdout: &out, Stderr: &errs, Getenv: func(string) string { return "" }}); code != command.ExitOK {
		s.t.Fatalf("exit code %d\n%s%s", code, &out, &errs)
	}
	return dir, out.String()
}

// init returns the new node.yaml, and the keys of the differences.
func (s describedArchive) init(flags ...string) (c *config.Node, named []string) {
	s.t.Helper()
	dir, output := s.run(append(flags, "--json")...)
	var result Generated
	s.must(json.Unmarshal([]byte(output), &result))
	for _, d := range result.Description.Differences {
		named = append(named, d.Key)
	}
	text, err := os.ReadFile(filepath.Join(dir, "a", "node.yaml"))
	s.must(err)
	c, err = config.ParseNode("node.yaml", text)
	s.must(err)
	return c, named
}

func TestInitCarriesOrNamesEveryKey(t *testing.T) {
	s := newDescribedArchive(t, false, nil)
	c, named := s.init(append(threeNewNodes, "--archive", "s3://one/pg2", "--archive-copy-to", "s3://two/pg2")...)
	now := map[string]string{}
	show := func(v reflect.Value) string { text, _ := json.Marshal(v.Interface()); return string(text) }
	description.EachKey(c, func(key string, v reflect.Value) {
		now[key] = strings.ReplaceAll(show(v), "/etc/holdfast/shop/", "/srv/etc/")
	})
	var notCarried []string
	description.EachKey(s.old, func(key string, v reflect.Value) {
		switch {
		case strings.HasPrefix(key, "from_archive.") || key == "notify.email.password" || strings.HasSuffix(key, ".url"): // unset, or given
		case v.IsZero():
			t.Errorf("%s is new in node.yaml: give it a value in everyKey", key)
		case now[key] != show(v):
			notCarried = append(notCarried, key)
			if !slices.ContainsFunc(named, func(n string) bool { return strings.HasPrefix(n, key) }) {
				t.Errorf("%s is neither carried nor named: it was %s, and is %s", key, show(v), now[key])
			}
		}
	})
	const want = "state run identity members listen postgres.bin postgres.data postgres.user postgres.settings postgres.hba http.listen http.token " +
		"hooks.on_role_change notify.webhook notify.format notify.command notify.ping"
	if got := strings.Join(notCarried, " "); got != want {
		t.Errorf("not carried: %s\nwant:        %s", got, want)
	}
	if !reflect.DeepEqual(c.Postgres.Settings, map[string]string{"work_mem": "9MB"}) || len(c.Postgres.HBA) != 2 || c.Members[0].Postgres != "10.0.1.1:5433" {
		t.Errorf("%+v\n%+v", c.Postgres, c.Members)
	}
}

func TestInitPrintsTheInheritance(t *testing.T) {
	dir, output := newDescribedArchive(t, false, nil).run(append(threeNewNodes, "--archive", "s3://one/pg2", "--memory", "8GB")...)
	t.Log(output)
	for _, want := range []string{"--postgres 17", "mode: required", "archive.keep: 5", "host all all all reject", "10.0.1.0/24", "--archive-copy-to",
		"holdfast proxy issue web --role app", "overrides --memory", "use own,", "/etc/holdfast/shop/server.key"} {
		if !strings.Contains(output, want) {
			t.Errorf("%q is missing", want)
		}
	}
	saved, err := os.ReadFile(filepath.Join(dir, "extensions.json"))
	if err != nil || !bytes.Contains(saved, []byte("pgvector")) || !bytes.Contains(saved, []byte("sv_SE.UTF-8")) || bytes.Contains(saved, []byte("bad")) || strings.Contains(output, "hunter2") {
		t.Errorf("extensions.json: %s, %v", saved, err)
	}
}

func TestInitFlagsOverrideTheDescription(t *testing.T) {
	const rule = "hostssl all all 10.0.0.0/8 scram-sha-256"
	key, _ := age.GenerateHybridIdentity()
	c, named := newDescribedArchive(t, false, nil).init(append(threeNewNodes, "--mode", "preferred", "--k", "1", "--profile", "default", "--cross-zone=false",
		"--port", "5432", "--hba", rule, "--archive", "s3://other/pg", "--archive-full-every", "off", "--archive-age-recipient", key.Recipient().String())...)
	a := c.Archive
	if c.Members[0].Postgres != "10.0.1.1:5432" || !slices.Equal(c.Postgres.HBA, []string{rule}) || a.Endpoint+a.CredentialsFile+a.AgeIdentityFile != "" || a.Keep != 5 {
		t.Errorf("%+v", c)
	}
	for _, key := range []string{"mode", "k", "profile", "cross_zone", "postgres.hba", "archive.full_every", "archive.age_recipients", "archive.verify_every", "archive.copy_to"} {
		if !slices.Contains(named, key) {
			t.Errorf("%s is not among %v", key, named)
		}
	}
}

func TestInitFitsTheDescriptionToFewerMembers(t *testing.T) {
	s := newDescribedArchive(t, false, nil)
	for nodes, mode := range map[int]string{1: config.ModePreferred, 2: config.ModeRequired} {
		c, named := s.init(slices.Clone(threeNewNodes[:2*nodes])...)
		if c.Mode != mode || c.K != 1 || !slices.Contains(named, "k") || !slices.Contains(named, "members") || !slices.Contains(named, "archive") {
			t.Errorf("%d nodes: mode %s, k %d, differences %v", nodes, c.Mode, c.K, named)
		}
	}
}

func TestInitWithoutTheDescription(t *testing.T) {
	for want, edit := range map[string]func(archive.ConfigFiles){
		"the archive has none": func(f archive.ConfigFiles) { delete(f, archive.DescriptionFile) },
		"upgrade holdfast":     func(f archive.ConfigFiles) { f[archive.DescriptionFile] = []byte(`{"format":2}`) },
	} {
		if _, output := newDescribedArchive(t, false, edit).run(threeNewNodes...); !strings.Contains(output, want) || strings.Contains(output, "Carried") {
			t.Errorf("%q is missing from:\n%s", want, output)
		}
	}
	s := newDescribedArchive(t, true, nil)
	flags := append(threeNewNodes, "--archive", t.TempDir())
	if c, named := s.init(flags...); c.Mode != config.ModePreferred || !slices.Equal(named, []string{"description", "archive.age_recipients"}) {
		t.Errorf("without the key: mode %s, differences %v", c.Mode, named)
	}
	if c, _ := s.init(append(flags, "--from-age-identity-file", s.keyFile)...); len(c.Archive.AgeRecipients) != 1 || c.Archive.AgeIdentityFile != s.keyFile {
		t.Errorf("with the key: %+v", c.Archive)
	}
	s.options.URL = "file://" + t.TempDir() + "/unmounted/shop"
	if _, output := s.run(threeNewNodes...); !strings.Contains(output, "cannot be read here") {
		t.Error(output)
	}
}

func TestInitWithOnlyClusterWideRules(t *testing.T) {
	s := newDescribedArchive(t, false, func(f archive.ConfigFiles) {
		d, _ := description.Parse(f[archive.DescriptionFile])
		delete(d.Node, "postgres.hba")
		f[archive.DescriptionFile] = d.Encode()
	})
	if c, _ := s.init(threeNewNodes...); len(c.Postgres.HBA) > 0 {
		t.Errorf("the default rules were added: %q", c.Postgres.HBA)
	}
}
