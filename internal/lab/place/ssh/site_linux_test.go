package ssh

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/place/ssh/agent"
	"github.com/holdfast-db/holdfast/internal/testutil/sshtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func wantError(t *testing.T, err error, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if err == nil || !strings.Contains(err.Error(), part) {
			t.Errorf("got %v, want %q", err, part)
		}
	}
}

func acquire(t *testing.T, site *Site, names ...string) (hosts []*host) {
	t.Helper()
	p, err := site.NewPlace(t.Context())
	must(t, err)
	for _, name := range names {
		got, err := p.Acquire(t.Context(), []place.HostSpec{{Name: name, Disk: place.LocalDisk}})
		must(t, err)
		hosts = append(hosts, got[0].(*host))
	}
	return hosts
}

// answers reports whether a closed port refuses a connection in time.
func answers(t *testing.T, from, to *sshtest.Server, port string, within time.Duration) bool {
	ctx, cancel := context.WithTimeout(t.Context(), within)
	defer cancel()
	_, err := from.Dial(ctx, net.JoinHostPort(to.Addr, port))
	return errors.Is(err, syscall.ECONNREFUSED)
}

func TestOpenChecksAllServersFirst(t *testing.T) {
	f, servers := newFleet(t, "", "good", "bad")
	bad := f.Servers[1]
	bad.Binary, f.Binary, bad.Addr = "", bad.SSH.Config, servers[0].Addr
	bad.Disks = map[string]string{"used": "/etc", "unmounted": "/mnt/none/lab", "memory": "/run/lab"}
	_, err := servers[1].Host.Listen(t.Context(), "tcp", "127.0.0.1:5432")
	must(t, err)
	_, err = f.Open(t.Context(), place.Needs{Postgres: true, Packages: []string{"no-such-package"}})
	wantError(t, err, "set `binary`", "set `address`", "port 5432", "not an empty directory", "is mounted", "tmpfs", "`install: true`")
	servers[0].AwaitClean(t)
}

type powerWith struct {
	*sshtest.Server
	off func(context.Context) error
}

func (p powerWith) Off(ctx context.Context) error { return p.off(ctx) }

func TestCutIsTimedByHeartbeat(t *testing.T) {
	f, servers := newFleet(t, place.LocalDisk, "s1")
	var called, dead, returned time.Time
	f.Servers[0].Power = powerWith{servers[0], func(ctx context.Context) (err error) {
		called = time.Now()
		time.Sleep(500 * time.Millisecond)
		dead, _, err = servers[0].Host.(place.PowerCycler).Off(ctx)
		time.Sleep(500 * time.Millisecond)
		returned = time.Now()
		return err
	}}
	h := acquire(t, open(t, f, servers, place.Needs{}), "h1")[0]
	_, err := f.Open(t.Context(), place.Needs{})
	wantError(t, err, "another lab run")
	_, err = h.Run(t.Context(), place.Cmd{Path: "sh", Args: []string{"-c", "touch kept && sync kept ."}})
	must(t, err)
	began, confirmed, err := h.Off(t.Context())
	must(t, err)
	t.Logf("relative to the cut: began %v, confirmed %v", began.Sub(dead), confirmed.Sub(dead))
	if !began.After(called) || !began.Before(returned) {
		t.Errorf("the cut is dated %v into a call of %v", began.Sub(called), returned.Sub(called))
	}
	must(t, h.On(t.Context()))
	_, err = h.Get(t.Context(), h.DataDir()+"/kept")
	must(t, errors.Join(err, h.deployment.Verify()))
}

func TestVerifyFindsUnplannedFailures(t *testing.T) {
	f, servers := newFleet(t, "", "s1")
	var h *host
	f.Servers[0].Power = powerWith{servers[0], func(context.Context) error { h.server.disconnect(); return nil }}
	h = acquire(t, open(t, f, servers, place.Needs{}), "h1")[0]
	h.server.disconnect()
	wantError(t, h.deployment.Verify(), "lost the lab agent")
	must(t, h.pool.connect(t.Context(), h.server))
	_, _, err := h.Off(t.Context())
	must(t, errors.Join(err, h.deployment.Verify(), h.On(t.Context())))
	wantError(t, h.deployment.Verify(), "did not reboot")
}

func TestCloseAfterItsDeadlineReportsAnUnmountedDisk(t *testing.T) {
	f, servers := newFleet(t, place.LocalDisk, "s1")
	site, err := f.Open(t.Context(), place.Needs{})
	must(t, err)
	servers[0].Shell(t, `umount "$1"`, sshtest.DiskDir)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	wantError(t, site.Close(ctx), "is not mounted")
	servers[0].AwaitClean(t)
}

func TestPowerCommandThatCutsNoPower(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f, servers := newFleet(t, "", "s1")
	f.TimeoutFactor = 5
	power := &powerWith{Server: servers[0]}
	f.Servers[0].Power = power
	h := acquire(t, open(t, f, servers, place.Needs{}), "h1")[0]
	for want, off := range map[string]func(context.Context) error{
		"still running":  commands{off: "true"}.Off,
		"no such server": commands{off: "echo no such server; exit 1"}.Off,
		"shut down cleanly": func(ctx context.Context) error {
			_, err := servers[0].SSH.Script(ctx, `kill "$(cat "$1")"; flock "$1" true`, agent.WorkDir+"/agent.pid")
			return err
		},
	} {
		power.off = off
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		_, _, err := h.Off(ctx)
		cancel()
		wantError(t, err, want)
		must(t, h.On(t.Context()))
	}
}

func TestAgentNeedsThisRunsCertificate(t *testing.T) {
	f, servers := newFleet(t, "", "s1")
	site := open(t, f, servers, place.Needs{})
	ca, err := pki.NewAuthority("lab", time.Now(), time.Hour)
	must(t, err)
	other, err := ca.Issue("runner", time.Now(), time.Hour)
	must(t, err)
	other.CAPEM = site.pool.Identity.CAPEM
	conn, err := servers[0].Dial(t.Context(), site.pool.Servers[0].Agent.String())
	must(t, err)
	if client, err := agent.Connect(t.Context(), conn, other); err == nil {
		defer client.Close()
		wantError(t, client.SetFirewall(t.Context(), agent.Firewall{}), "lost the connection")
	}
}

func TestAbandonedAgentCleansUp(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f, servers := newFleet(t, "", "s1", "s2")
	f.abandonAfter = 10 * time.Second
	site := open(t, f, servers, place.Needs{})
	h := acquire(t, site, "h1", "h2")
	must(t, errors.Join(h[0].Cut(t.Context(), h[1]), h[0].Freeze(t.Context())))
	site.Discard()
}

func TestFirewall(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f, s := newFleet(t, "", "s1", "s2", "outsider")
	f.Servers = f.Servers[:2]
	site := open(t, f, s, place.Needs{})
	site.pool.Private = []int{2379}
	h := acquire(t, site, "h1", "h2")
	ipv6 := []netip.Addr{netip.MustParseAddr("fd00::1")}
	must(t, h[0].agent().SetFirewall(t.Context(), agent.Firewall{From: ipv6, To: ipv6, Peers: ipv6}))
	if !answers(t, s[0], s[1], "2379", time.Minute) || answers(t, s[2], s[1], "2379", time.Second) {
		t.Error("a private port must be open to the lab's servers only")
	}

	must(t, errors.Join(h[0].Cut(t.Context(), h[1]), h[1].Cut(t.Context(), h[0])))
	for _, port := range []string{"22", "7439"} {
		_, err := s[0].Dial(t.Context(), net.JoinHostPort(s[1].Addr, port))
		must(t, err)
	}
	// The rules of a killed agent expire, and those of a running one do not.
	s[1].Shell(t, `kill -9 "$(cat "$1/agent.pid")"`, agent.WorkDir)
	if !answers(t, s[2], s[1], "2379", 2*agent.RuleLifetime) {
		t.Error("a rule outlived its agent")
	}
	if answers(t, s[1], s[0], "1", 2*time.Second) {
		t.Error("a running agent's partition expired")
	}
	must(t, h[1].Heal(t.Context(), h[0]))
	if !answers(t, s[1], s[0], "1", time.Minute) {
		t.Error("a partition outlived its agent")
	}
}
