package patroni

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg/managed"
)

// addressed is a host of which only name, address and paths matter.
type addressed struct {
	place.Host
	name, addr string
}

func (a addressed) Name() string    { return a.name }
func (a addressed) Addr() string    { return a.addr }
func (a addressed) DataDir() string { return "/data" }
func (a addressed) RunDir() string  { return "/run/x" }

func three() *managed.Cluster {
	c := &managed.Cluster{Password: "secret"}
	for _, n := range []string{"1", "2", "3"} {
		h := addressed{name: "h" + n, addr: "10.0.0." + n}
		c.Members = append(c.Members, &managed.Member{Host: h, PG: &pg.Instance{Name: h.name, Addr: h.addr, Port: pg.Port, User: "holdfast", DataDir: "/data/pgdata", SockDir: "/run/x", BinDir: "/bin"}})
	}
	return c
}

// TestPatroniConfig: the timers are those of the kind, a secret is in no argument,
// and nothing holds its programs to less than ours may take.
func TestPatroniConfig(t *testing.T) {
	k := Kinds()[1]
	if !strings.Contains(k.About, "(ttl 20, loop 1, retry 3)") {
		t.Errorf("its timers are not told: %s", k.About)
	}
	p := k.New().(*managed.Cluster).Product.(*patroniCluster)
	c := three()
	text, err := json.Marshal(p.config(c, c.Members[1]))
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{`"ttl":20`, `"loop_wait":1`, `"retry_timeout":3`, `"synchronous_mode":true`, `"name":"h2"`, `"10.0.0.1:2379","10.0.0.2:2379","10.0.0.3:2379"`, `"listen":"10.0.0.2:5432"`} {
		if !strings.Contains(string(text), want) {
			t.Errorf("%s is not in %s", want, text)
		}
	}
	for _, again := range []bool{false, true} {
		c.Members[1].Replaced = again
		for _, s := range p.Services(c, c.Members[1]) {
			args := strings.Join(s.Cmd.Args, " ")
			if strings.Contains(args, "secret") {
				t.Errorf("%s is started with %s", s.Name, args)
			}
			if env := strings.Join(s.Cmd.Env, " "); strings.Contains(env, "GOMAXPROCS") {
				t.Errorf("%s is started with %s", s.Name, env)
			}
			if s.Name == "etcd" && strings.Contains(args, "--initial-cluster-state existing") != again {
				t.Errorf("replaced: %v, but etcd is started with %s", again, args)
			}
		}
	}
}

// installed is a host whose programs print one version.
type installed struct {
	addressed
	version string
}

func (i installed) Run(context.Context, place.Cmd) ([]byte, error) {
	return []byte("patroni " + i.version + "\n"), nil
}

func TestQuorumMode(t *testing.T) {
	p, c := &patroniCluster{quorum: true}, three()
	text, err := json.Marshal(p.config(c, c.Members[0]))
	if err != nil || !strings.Contains(string(text), `"synchronous_mode":"quorum"`) || p.Synchronous(2) != 2 {
		t.Errorf("%d synchronous standbys, %v, and the configuration %s", p.Synchronous(2), err, text)
	}
	for version, refused := range map[string]bool{"3.0.2": true, "4.0.7": false, "10.1": false, "unknown": true} {
		hosts := []place.Host{installed{version: version}}
		if err := setup.Require(t.Context(), hosts, programs(true)...); errors.Is(err, setup.ErrMissing) != refused {
			t.Errorf("Patroni %s: %v", version, err)
		}
		if err := setup.Require(t.Context(), hosts, programs(false)...); err != nil {
			t.Errorf("Patroni %s in synchronous mode: %v", version, err)
		}
	}
}

func TestEtcdMember(t *testing.T) {
	const list = `warn: noise
{"header":{"cluster_id":1},"members":[{"ID":10276657743932975437,"name":"h1","peerURLs":["http://10.0.0.1:2380"]},{"ID":255,"peerURLs":["http://10.0.0.2:2380"]}]}
`
	for _, c := range []struct{ peer, id, name string }{
		{"http://10.0.0.1:2380", "8e9e05c52164694d", "h1"}, {"http://10.0.0.2:2380", "ff", ""}, {"http://10.0.0.3:2380", "", ""},
	} {
		id, name, err := etcdMember(list, c.peer)
		if err != nil || id != c.id || name != c.name {
			t.Errorf("%s is %q, %q, %v, want %q, %q", c.peer, id, name, err, c.id, c.name)
		}
	}
	for _, bad := range []string{"", "no", "{"} {
		if _, _, err := etcdMember(bad, "x"); err == nil {
			t.Errorf("%q is a list of members", bad)
		}
	}
}

// dialled is a host whose every address is one server.
type dialled struct {
	addressed
	to string
}

func (d dialled) Dial(ctx context.Context, _, _ string) (net.Conn, error) {
	return (&net.Dialer{}).DialContext(ctx, "tcp", d.to)
}

// TestPatroniReady: a standby may take over once its agent says that it is the
// synchronous one, and not before.
func TestPatroniReady(t *testing.T) {
	noted := false
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/sync" || !noted {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	defer s.Close()
	m := &managed.Member{Host: dialled{to: s.Listener.Addr().String()}}
	for _, noted = range []bool{false, true} {
		if err := (&patroniCluster{}).Ready(t.Context(), m); (err == nil) != noted {
			t.Errorf("noted: %v, ready: %v", noted, err)
		}
	}
}
