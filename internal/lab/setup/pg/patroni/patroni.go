// Package patroni runs Postgres under Patroni and etcd.
package patroni

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg/managed"
	"github.com/holdfast-db/holdfast/internal/postgres"
)

const (
	patroniProgram = "patroni"
	etcdProgram    = "etcd"
	etcdctlProgram = "etcdctl"

	patroniPort  = 8008
	etcdPort     = 2379
	etcdPeerPort = 2380
)

func programs(quorum bool) []setup.Program {
	patroni := setup.Program{Name: patroniProgram, Package: "patroni"}
	if quorum { // an older one would take that mode for asynchronous replication
		patroni.MinMajor, patroni.IfTooOld = 4, "upgrade it, or leave -quorum out of the setup's name"
	}
	return []setup.Program{patroni, {Name: etcdProgram, Package: "etcd-server"}, {Name: etcdctlProgram, Package: "etcd-client"}}
}

// patroniCluster is Patroni with etcd on the same three hosts. In synchronous mode, a commit waits
// for the one standby that may take over. In quorum mode, it waits for either standby.
type patroniCluster struct {
	timers
	quorum bool
	certs  certificates
}

// timers are in seconds.
type timers struct{ ttl, loop, retry int }

var defaultTimers, shortestTimers = timers{30, 10, 10}, timers{20, 1, 3}

// Kinds returns Patroni in both modes, with its default and its shortest timers.
func Kinds() []setup.Kind {
	usual := kind("patroni", "three hosts, Patroni and etcd, synchronous mode, no watchdog, default timers", defaultTimers, false)
	fast := kind("patroni-fast", "patroni with the shortest timers its manual allows", shortestTimers, false)
	quorum := kind("patroni-quorum", "patroni in quorum mode, which needs Patroni 4", defaultTimers, true)
	quorumFast := kind("patroni-quorum-fast", "patroni-quorum with the shortest timers", shortestTimers, true)
	return []setup.Kind{usual, fast, behindHAProxy(usual), behindHAProxy(fast), quorum, quorumFast, behindHAProxy(quorum)}
}

func kind(name, about string, t timers, quorum bool) setup.Kind {
	return setup.Kind{
		Name: name, About: fmt.Sprintf("%s (ttl %d, loop %d, retry %d)", about, t.ttl, t.loop, t.retry),
		Engine: setup.Postgres, Hosts: 3, Standbys: 2, Heals: time.Duration(t.ttl) * time.Second * 3 / 2, Programs: programs(quorum), Optional: quorum,
		Caveats: []string{"Patroni ran without a watchdog, which its manual recommends as protection against a hung or stopped agent."},
		New: func() setup.System {
			return &managed.Cluster{Product: &patroniCluster{timers: t, quorum: quorum}}
		},
	}
}

func (p *patroniCluster) Health(m *managed.Member) setup.API {
	return setup.API{Host: m.Host, Addr: net.JoinHostPort(m.Host.Addr(), strconv.Itoa(patroniPort)), TLS: p.certs.client}
}

func (p *patroniCluster) Synchronous(standbys int) int {
	if p.quorum {
		return standbys
	}
	return 1
}

// Ready: Patroni notes in etcd who may take over two seconds after commits began to
// wait for that one, and until then nobody may. The standby's agent knows.
func (p *patroniCluster) Ready(ctx context.Context, sync *managed.Member) error {
	if p.quorum {
		return p.Health(sync).Get(ctx, "/quorum")
	}
	return p.Health(sync).Get(ctx, "/sync")
}

// Promise: Patroni's manual says that commits of a synchronous cluster are safe as
// long as an agent can stop its server in time, and names a watchdog for when it
// cannot: where it hangs, is not run, or waits for the disk. A host of the lab has
// none, since what it resets would be this machine.
func (p *patroniCluster) Promise(f setup.Fault) setup.Bound {
	switch f {
	case setup.Freeze, setup.FreezeTakeover, setup.DiskHang, setup.Nemesis:
		return setup.Bound{Lose: result.LoseUnbounded}
	}
	return setup.Bound{Lose: result.LoseNothing}
}

func (p *patroniCluster) SocketDir(m *managed.Member) string { return m.Host.RunDir() }

// CreateLogin has nothing to do: Patroni was told the superuser's password.
func (p *patroniCluster) CreateLogin(_ context.Context, c *managed.Cluster) (setup.Login, error) {
	return setup.Login{User: c.Members[0].PG.User, Password: c.Password, Database: "postgres"}, nil
}

// missed is what Patroni logs when it finds the leader's key gone and asks the
// others how much they hold, or takes the key.
var missed = regexp.MustCompile(`Got response from |promoted self to leader|acquiring session lock|not the healthiest node`)

func (p *patroniCluster) MissesPrimary(line string) bool { return missed.MatchString(line) }

func (p *patroniCluster) Configure(ctx context.Context, c *managed.Cluster, m *managed.Member) error {
	if err := setup.Require(ctx, []place.Host{m.Host}, programs(p.quorum)...); err != nil {
		return err
	}
	if err := p.certs.install(ctx, c.Env.Hosts, m.Host); err != nil {
		return err
	}
	conf, err := json.MarshalIndent(p.config(c, m), "", "  ") // which is YAML
	if err != nil {
		return err
	}
	return m.Host.Put(ctx, p.file(m), conf, 0o600)
}

func (p *patroniCluster) file(m *managed.Member) string {
	return filepath.Join(m.Host.DataDir(), "patroni.yml")
}

type object = map[string]any

func (p *patroniCluster) config(c *managed.Cluster, m *managed.Member) object {
	at := func(port int) string { return net.JoinHostPort(m.Host.Addr(), strconv.Itoa(port)) }
	login := func(user, suffix string) object { return object{"username": user, "password": c.Password + suffix} }
	ca, cert, key := tlsFiles(m.Host)
	mode := json.RawMessage("true")
	if p.quorum {
		mode = json.RawMessage(`"quorum"`)
	}
	return object{
		"scope": "lab", "name": m.PG.Name,
		"restapi": object{"listen": at(patroniPort), "connect_address": at(patroniPort), "cafile": ca, "certfile": cert, "keyfile": key, "verify_client": "required"},
		"ctl":     object{"cacert": ca, "certfile": cert, "keyfile": key},
		"etcd3":   object{"hosts": addresses(c, etcdPort, ""), "protocol": "https", "cacert": ca, "cert": cert, "key": key},
		"bootstrap": object{
			"dcs": object{
				"ttl": p.ttl, "loop_wait": p.loop, "retry_timeout": p.retry, "maximum_lag_on_failover": 1 << 20,
				"synchronous_mode": mode,
				"postgresql": object{
					"use_pg_rewind": true, "use_slots": true,
					"remove_data_directory_on_rewind_failure":     true,
					"remove_data_directory_on_diverged_timelines": true,
					"parameters": rivalSettings(),
				},
			},
			"initdb": []any{object{"encoding": "UTF8"}, object{"locale": "C"}, object{"lc-ctype": postgres.CType}, "data-checksums"},
		},
		"postgresql": object{
			"listen": at(m.PG.Port), "connect_address": at(m.PG.Port),
			"data_dir": m.PG.DataDir, "bin_dir": m.PG.BinDir, "pgpass": filepath.Join(m.Host.RunDir(), "patroni-pgpass"),
			"authentication": object{
				"superuser":   object{"username": m.PG.User, "password": c.Password},
				"replication": login("replicator", "r"),
				"rewind":      login("rewinder", "w"),
			},
			"parameters":             object{"unix_socket_directories": m.PG.SockDir, "unix_socket_permissions": "0700"},
			"pg_hba":                 []string{"local all all scram-sha-256", "host all all all scram-sha-256", "host replication all all scram-sha-256"},
			"create_replica_methods": []string{"basebackup"},
			"basebackup":             []any{object{"checkpoint": "fast"}},
		},
	}
}

// rivalSettings are those of the plain setups, so that what differs is who runs
// the servers and not how they are set.
func rivalSettings() object {
	return object{
		"max_connections": 100, "shared_buffers": "128MB", "max_wal_senders": 10, "wal_keep_size": "256MB",
		"lc_messages": "C", "log_line_prefix": "%m [%p] ", "wal_retrieve_retry_interval": "100ms",
		"max_standby_streaming_delay": "200ms", "synchronous_commit": "on", "tcp_keepalives_idle": 5,
		"log_autovacuum_min_duration": -1, "password_encryption": "scram-sha-256",
	}
}

// addresses are those of all members' services on a port.
func addresses(c *managed.Cluster, port int, scheme string) []string {
	var as []string
	for _, m := range c.Members {
		as = append(as, scheme+net.JoinHostPort(m.Host.Addr(), strconv.Itoa(port)))
	}
	return as
}

func (p *patroniCluster) Services(c *managed.Cluster, m *managed.Member) []setup.Service {
	return []setup.Service{
		{Name: "etcd", Cmd: place.Cmd{Path: etcdProgram, Args: p.etcdArgs(c, m)}},
		{Name: "patroni", Cmd: place.Cmd{Path: patroniProgram, Args: []string{p.file(m)}, Env: []string{"LC_ALL=C", "PYTHONUNBUFFERED=1"}}},
	}
}

func (p *patroniCluster) etcdArgs(c *managed.Cluster, m *managed.Member) []string {
	url := func(port int) string { return "https://" + net.JoinHostPort(m.Host.Addr(), strconv.Itoa(port)) }
	var all []string
	for i, a := range addresses(c, etcdPeerPort, "https://") {
		all = append(all, c.Members[i].PG.Name+"="+a)
	}
	state := "new"
	if m.Replaced {
		state = "existing"
	}
	ca, cert, key := tlsFiles(m.Host)
	return []string{
		"--client-cert-auth", "--trusted-ca-file", ca, "--cert-file", cert, "--key-file", key,
		"--peer-client-cert-auth", "--peer-trusted-ca-file", ca, "--peer-cert-file", cert, "--peer-key-file", key,
		"--name", m.PG.Name, "--data-dir", filepath.Join(m.Host.DataDir(), "etcd"), "--log-level", "warn", "--logger", "zap",
		"--listen-peer-urls", url(etcdPeerPort), "--initial-advertise-peer-urls", url(etcdPeerPort),
		"--listen-client-urls", url(etcdPort), "--advertise-client-urls", url(etcdPort),
		"--initial-cluster", strings.Join(all, ","), "--initial-cluster-token", "lab", "--initial-cluster-state", state,
	}
}

// Replace takes the etcd member out that has lost its disk and lets it in again
// as a new one, as etcd's documents ask of an operator.
func (p *patroniCluster) Replace(ctx context.Context, c *managed.Cluster, m *managed.Member) (operator bool, err error) {
	peer := "https://" + net.JoinHostPort(m.Host.Addr(), strconv.Itoa(etcdPeerPort))
	var at *managed.Member
	var others []string
	for _, o := range c.Members {
		if pc, ok := o.Host.(place.PowerCycler); o != m && (!ok || pc.Powered()) {
			at, others = o, append(others, "https://"+net.JoinHostPort(o.Host.Addr(), strconv.Itoa(etcdPort)))
		}
	}
	if at == nil {
		return true, fmt.Errorf("no other host has power")
	}
	ca, cert, key := tlsFiles(at.Host)
	ctl := func(args ...string) (string, error) {
		var out, said bytes.Buffer
		_, err := at.Host.Run(ctx, place.Cmd{
			Path: etcdctlProgram, Env: []string{"ETCDCTL_API=3"}, Stdout: &out, Stderr: &said,
			Args: append([]string{"--endpoints", strings.Join(others, ","), "--command-timeout=5s", "--cacert", ca, "--cert", cert, "--key", key}, args...),
		})
		if err != nil {
			err = fmt.Errorf("%w: %s", err, strings.TrimSpace(said.String()))
		}
		return out.String(), err
	}
	// The lost one may have led: until the others have elected, nothing works.
	ctx, cancel := c.Env.Within(ctx, pg.StartDeadline)
	defer cancel()
	err = setup.Until(ctx, "etcd has accepted "+m.PG.Name+" as a member again", func() (bool, error) {
		list, err := ctl("member", "list", "-w", "json")
		if err != nil {
			return false, err
		}
		id, known, err := etcdMember(list, peer)
		switch {
		case err != nil:
			return false, err
		case known == "" && id != "":
			return true, nil // it was added, and has not started yet
		case id != "":
			_, err = ctl("member", "remove", id)
		default:
			_, err = ctl("member", "add", m.PG.Name, "--peer-urls="+peer)
		}
		return false, err
	})
	m.Replaced = true
	return true, err
}

// etcdMember finds the member with a peer URL in what `etcdctl member list` says
// as JSON: its id in hexadecimal, "" for none, and its name, "" until it has
// started.
func etcdMember(list, peer string) (id, name string, err error) {
	i := strings.Index(list, "{")
	if i < 0 {
		return "", "", fmt.Errorf("etcdctl lists no members: %q", list)
	}
	var l struct {
		Members []struct {
			ID   uint64   `json:"ID"`
			Name string   `json:"name"`
			URLs []string `json:"peerURLs"`
		} `json:"members"`
	}
	if err := json.NewDecoder(strings.NewReader(list[i:])).Decode(&l); err != nil {
		return "", "", fmt.Errorf("read etcdctl's list of members: %w", err)
	}
	for _, m := range l.Members {
		if slices.Contains(m.URLs, peer) {
			return strconv.FormatUint(m.ID, 16), m.Name, nil
		}
	}
	return "", "", nil
}

// Halt: an agent that is stopped stops its server. The primary's comes last, or
// another one would take over.
func (p *patroniCluster) Halt(ctx context.Context, c *managed.Cluster, prim *managed.Member, others []*managed.Member) error {
	stop := func(m *managed.Member) error { return m.Agent().Stop(ctx, c.Env.Timeout(managed.AgentGrace)) }
	if err := setup.Each(others, stop); err != nil {
		return err
	}
	return stop(prim)
}

func (p *patroniCluster) Switchover(ctx context.Context, _ *managed.Cluster, from, to *managed.Member) error {
	body, err := json.Marshal(map[string]string{"leader": from.PG.Name, "candidate": to.PG.Name})
	if err != nil {
		return err
	}
	return p.Health(from).Call(ctx, http.MethodPost, "/switchover", string(body))
}

func (p *patroniCluster) Versions(ctx context.Context, c *managed.Cluster) (map[string]string, error) {
	v := map[string]string{}
	for _, program := range []string{patroniProgram, etcdProgram} {
		version, err := setup.Program{Name: program}.VersionOn(ctx, c.Members[0].Host)
		if err != nil {
			return nil, err
		}
		v[program] = version
	}
	return v, nil
}
