package description

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/config"
)

func TestEveryKeyHasATreatment(t *testing.T) {
	var keys []string
	EachKey(&config.Node{}, func(key string, _ reflect.Value) {
		keys = append(keys, key)
		if _, ok := treatments[key]; !ok {
			t.Errorf("%s is new in node.yaml: add it to treatments, and to clustergen.Spec.Inherit if a new cluster should get it", key)
		}
	})
	for key := range treatments {
		if !slices.Contains(keys, key) {
			t.Errorf("%s is no key of node.yaml", key)
		}
	}
}

func TestSecretsAreNamedAndNotStored(t *testing.T) {
	settings := map[string]string{
		"archive_command": "push hunter2 %p", "app.jwt_secret": "hunter2", "app.api_key": "hunter2", "app.db": "host=x password=hunter2",
		"app.hook": "https://example.com/hunter2", "app.x": "hunter2hunter2hunter2hunter2",
	}
	rules := []string{
		`host all a 10.0.0.0/8 ldap ldapbasedn=x ldapbindpasswd="a hunter2"`, `host all b all radius radiusservers=r "radiussecrets=hunter2"`,
		`host all c all ldap ldapurl="ldap://u:hunter2@h/dc=x?uid"`,
	}
	var c config.Node
	c.Postgres.Settings, c.Postgres.HBA = settings, append(slices.Clone(rules), "host all d all md5 # the password is hunter2")
	c.Notify.Webhook, c.Notify.Ping, c.Notify.Email.Password = "https://h/hunter2", "https://p/hunter2", "hunter2"
	c.Notify.Command, c.Hooks.OnRoleChange = []string{"/bin/page", "--token=hunter2"}, []string{"/bin/move-ip", "hunter2"}
	c.Archive.Endpoint = "https://u:hunter2@s3"
	d := OfCluster(c, cluster.ClusterState{Settings: cluster.Settings{Values: settings, HBA: rules}, Proxies: []cluster.ProxyCredential{{Name: "web", TokenHash: "hunter2"}}})
	if strings.Contains(string(d.Encode()), "hunter2") {
		t.Fatalf("a secret is stored: %s", d.Encode())
	}
	var named []string
	for _, difference := range Compare(d, Of(&config.Node{})) {
		named = append(named, difference.Key)
	}
	if want := 2*len(settings) + 2*len(rules) + 6; len(d.Secrets) != want {
		t.Errorf("%d secrets, want %d: %v", len(d.Secrets), want, d.Secrets)
	}
	for _, s := range d.Secrets {
		if !slices.Contains(named, s.Key) {
			t.Errorf("%s is not named", s.Key)
		}
	}
}

func TestOrdinaryValuesAreNoSecrets(t *testing.T) {
	var c config.Node
	c.Postgres.Settings = map[string]string{"work_mem": "17MB", "authentication_timeout": "30s", "shared_preload_libraries": "pg_stat_statements,passwordcheck",
		"log_line_prefix": "%m [%p] user=%u ", "passwordcheck.min_password_length": "12", "krb_server_keyfile": "/etc/krb5.keytab", "search_path": `"$user", app`}
	c.Postgres.HBA = []string{"hostssl all all all password # legacy", `host all all all ldap ldapurl="ldap://h/dc=x?uid?sub"`}
	c.Hooks.OnRoleChange = []string{"/usr/local/bin/move-ip", "eth0", "10.0.0.9/24", "--quiet"}
	d, err := Parse(Of(&c).Encode())
	if back := d.Config(); err != nil || len(d.Secrets) > 0 || len(back.Differs(&c)) > 0 {
		t.Errorf("error %v, secrets %v, changed %v", err, d.Secrets, back.Differs(&c))
	}
	if differences := Compare(d, Of(&c)); len(differences) > 0 {
		t.Errorf("a cluster differs from itself: %v", differences)
	}
}

func TestLaterVersions(t *testing.T) {
	if _, err := Parse([]byte(`{"format":2,"node":[]}`)); err == nil || !strings.Contains(err.Error(), "upgrade holdfast") {
		t.Errorf("a later format: %v", err)
	}
	d, err := Parse([]byte(`{"format":1,"new":1,"node":{"new.key":"x","k":"two"}}`))
	if got := Compare(d, Of(d.Config())); err != nil || len(got) != 2 || got[0].Key != "k" || got[1].Key != "new.key" {
		t.Errorf("unknown keys: %v, %v", got, err)
	}
}

func TestStoredFormat(t *testing.T) {
	const stored = `{"format":1,"cluster":"orders","postgres_major":17,"node":{"archive.keep":5,"postgres.hba":["local all all peer"]},"settings":{"work_mem":"8MB"},` +
		`"hba":["host all all all reject"],"members":[{"name":"a","address":"h:1","postgres":"h:2","zone":"z","witness":true,"reader":true,"priority":1}],` +
		`"proxies":[{"name":"web","roles":["app"]}],"extensions":{"in_use":["vector"],"packages":["pgvector"],"unpackaged":["own"]},"secrets":[{"key":"k","hint":"h"}]}`
	d, err := Parse([]byte(stored))
	if err != nil || string(d.Encode()) != stored || d.Config().Archive.Keep != 5 {
		t.Errorf("read back as %s, %v", d.Encode(), err)
	}
}

func TestRelocate(t *testing.T) {
	old := []string{"10.0.0.1", "10.0.0.2"}
	for _, c := range []struct{ rule, hosts, twins string }{
		{"hostssl app app 10.0.0.0/24 md5 # web", "10.0.1.1 10.0.1.2", "hostssl app app 10.0.1.0/24 md5"},
		{"host all all 10.0.0.0 255.255.0.0 md5", "10.7.1.1", "host all all 10.7.0.0/16 md5"},
		{"host all all 10.0.0.0/8 md5", "192.168.3.4", "host all all 192.168.0.0/16 md5"},
		{"host all all 10.0.0.0/8 md5", "203.0.113.5", "host all all 203.0.113.5/32 md5"},
		{"host all all 10.0.0.1/32 md5", "10.0.1.1 10.0.1.2", "host all all 10.0.1.1/32 md5|host all all 10.0.1.2/32 md5"},
		{"host all all 10.0.0.0/24 md5", "db1.example.com", "host all all samenet md5"},
		{"host all intern 10.0.0.0/24 reject", "10.0.1.1", "host all intern 10.0.1.0/24 reject"},
		{"host all all 10.0.0.1/32 reject", "10.0.1.1", ""},
		{"host all all 10.0.0.0/8 md5", "10.0.1.1", ""},
		{"host all all 10.9.0.0/24 md5", "10.0.1.1", ""},
		{"host all all 10.0.0.0/24 ident", "10.0.1.1", ""},
		{"host all all samenet md5", "10.0.1.1", ""},
		{"local all all peer", "10.0.1.1", ""},
	} {
		all, added := Relocate(KeyHBA, []string{c.rule, "last"}, old, strings.Fields(c.hosts))
		if got := strings.Join(all[1:len(all)-1], "|"); all[0] != c.rule || got != c.twins || len(added) != len(all)-2 {
			t.Errorf("%s on %s: got %q and %d differences, want the twins %q", c.rule, c.hosts, all, len(added), c.twins)
		}
	}
}
