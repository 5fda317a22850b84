package clustergen

import (
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/config"
)

func TestMemorySettings(t *testing.T) {
	for ram, want := range map[string]string{
		"16GB": "4GB 12GB 1GB 16MB", "1.5G": "384MB 1152MB 96MB 4MB", "1TB": "256GB 768GB 2GB 256MB",
		"16": "", "16MB": "", "-1GB": "", "much": "",
	} {
		s, err := MemorySettings(ram)
		got := strings.TrimSpace(s["shared_buffers"] + " " + s["effective_cache_size"] + " " + s["maintenance_work_mem"] + " " + s["work_mem"])
		if got != want || (err != nil) != (want == "") {
			t.Errorf("%s: got %q, %v; want %q", ram, got, err, want)
		}
	}
}

func TestJoinResizesMemory(t *testing.T) {
	template, err := config.ParseNode("node.yaml", []byte(joinTemplate))
	if err != nil {
		t.Fatal(err)
	}
	c, err := Join{Memory: "64GB"}.configure("b=10.0.0.2", []*config.Node{template})
	if err != nil || c.Postgres.Settings["shared_buffers"] != "16GB" || c.Postgres.Settings["jit"] != "off" {
		t.Errorf("got %+v, %v", c, err)
	}
}

func TestDefaultHBA(t *testing.T) {
	for hosts, want := range map[string]string{
		"10.0.0.1 10.9.0.2":       "samenet 10.0.0.0/8",
		"172.31.0.1 fd00::1":      "samenet 172.16.0.0/12 fc00::/7",
		"203.0.113.7 2001:db8::1": "samenet 203.0.113.7/32 2001:db8::1/128",
		"127.0.0.2":               "samenet",
		"db1.example":             "samenet 10.0.0.0/8 172.16.0.0/12 192.168.0.0/16 100.64.0.0/10 fc00::/7",
	} {
		var nodes []Node
		for host := range strings.FieldsSeq(hosts) {
			m, err := ParseMember("a="+host, 5432, 7400)
			if err != nil {
				t.Fatal(err)
			}
			nodes = append(nodes, Node{Member: m})
		}
		var got []string
		for _, rule := range DefaultHBA(nodes) {
			switch f := strings.Fields(rule); {
			case f[0] == "hostssl":
				got = append(got, f[3])
			case f[3] != "127.0.0.0/8" && f[3] != "::1/128":
				t.Errorf("%s: the rule %q admits a login without TLS", hosts, rule)
			}
		}
		if strings.Join(got, " ") != want {
			t.Errorf("%s: got %v, want %s", hosts, got, want)
		}
	}
}
