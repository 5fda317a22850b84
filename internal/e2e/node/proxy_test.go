package node

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
	"github.com/holdfast-db/holdfast/internal/testutil/drivertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestStockDriversThroughTheProxy runs five drivers on their default settings through silent faults.
// Every client must write again without help, and no acknowledged write may be lost or stored twice.
func TestStockDriversThroughTheProxy(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Run("unpooled", func(t *testing.T) { drillProxy(t, false) })
	t.Run("pooled", func(t *testing.T) { drillProxy(t, true) })
}

type proxyDrill struct {
	*trio
	load  *drivertest.Load
	args  []string
	proxy place.Process
	log   tail
}

func (d *proxyDrill) must(err error) {
	d.t.Helper()
	if err != nil {
		d.t.Fatal(err)
	}
}

func (d *proxyDrill) holdfast(args ...string) string {
	d.t.Helper()
	var out strings.Builder
	_, err := d.hosts[0].Run(d.t.Context(), place.Cmd{Path: "holdfast", Args: append(args, "--config", d.config(0)), Stdout: &out, Stderr: &d.log})
	d.must(err)
	return out.String()
}

func (d *proxyDrill) startProxy() {
	var err error
	d.proxy, err = d.client.Start(d.t.Context(), place.Cmd{Path: "holdfast", Args: d.args, Stdout: &d.log, Stderr: &d.log})
	d.must(err)
}

func drillProxy(t *testing.T, pool bool) {
	d := &proxyDrill{trio: newTrio(t, "local-nvme")}
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("the proxy logged:\n%s", &d.log)
		}
	})
	d.lead(drivertest.CreateTable, "GRANT ALL ON public.written TO "+d.user)
	file := d.client.RunDir() + "/proxy.yaml"
	d.must(d.client.Put(t.Context(), file, []byte(d.holdfast("proxy", "issue", "web", "--out", "-")), 0o600))
	d.args = []string{"proxy", "--config", file, "--state", d.client.RunDir()}
	dsn := []string{"dsn", "--proxy=127.0.0.1:6432", "--database", "postgres"}
	if pool {
		d.args, dsn = append(d.args, "--pool"), append(dsn, "--pool")
	}
	d.startProxy()
	d.load = drivertest.Start(t, drivertest.Options{Clients: 2, Pause: 50 * time.Millisecond, Password: d.secret,
		DSN: func(form string) string { return d.holdfast(append(dsn, "--for", form)...) },
		Spawn: func(argv, env []string, out io.Writer) (func(), error) {
			p, err := d.client.Start(t.Context(), place.Cmd{Path: argv[0], Args: argv[1:], Env: env, Dir: "/", Stdout: out, Stderr: out})
			return func() { _, _ = p.Signal(int(syscall.SIGKILL)), p.Wait() }, err
		}})

	for range 3 {
		d.fault("power cut", d.cutPower)
	}
	d.fault("frozen primary", d.freeze)
	d.fault("partition with the primary", d.partition)
	d.fault("killed proxy", d.killProxy)
	d.load.Verify(func() ([]string, error) {
		out, err := d.local(t.Context(), d.index(d.whole().Primary), drivertest.SelectIDs)
		return strings.Fields(out), err
	})
}

func (d *proxyDrill) whole() status {
	return d.await("whole", func(s status) bool { return s.Open && len(s.S) == 2 })
}

func (d *proxyDrill) fault(name string, inject func(primary int)) {
	primary := d.index(d.whole().Primary)
	d.load.AwaitWrites()
	d.load.Gaps()
	inject(primary)
	d.load.AwaitWrites()
	d.t.Logf("%s, longest gap: %s", name, d.load.Gaps())
}

func (d *proxyDrill) cutPower(primary int) {
	host := d.hosts[primary].(place.PowerCycler)
	_, _, err := host.Off(d.t.Context())
	d.must(err)
	d.load.AwaitWrites()
	d.must(host.On(context.WithoutCancel(d.t.Context())))
	d.start(primary)
}

func (d *proxyDrill) freeze(primary int) {
	host := d.hosts[primary].(place.Freezer)
	d.must(host.Freeze(d.t.Context()))
	d.load.AwaitWrites()
	d.must(host.Thaw(d.t.Context()))
}

// partition leaves the proxy with the old primary until the others have elected. It also restarts
// the proxy there, which then has to ask the old primary afresh.
func (d *proxyDrill) partition(primary int) {
	each := func(do func(place.Partitioner, context.Context, place.Host) error) {
		for _, minority := range []place.Host{d.hosts[primary], d.client} {
			for _, other := range []place.Host{d.hosts[(primary+1)%3], d.hosts[(primary+2)%3]} {
				d.must(do(minority.(place.Partitioner), d.t.Context(), other))
				d.must(do(other.(place.Partitioner), d.t.Context(), minority))
			}
		}
	}
	each(place.Partitioner.Cut)
	d.await("led by another", func(s status) bool { return s.Open && s.Primary != d.hosts[primary].Name() })
	d.killProxy(primary)
	time.Sleep(3 * time.Second) // clients keep trying against the old primary
	each(place.Partitioner.Heal)
}

func (d *proxyDrill) killProxy(int) {
	d.must(d.proxy.Signal(int(syscall.SIGKILL)))
	<-d.proxy.Done()
	d.startProxy()
}

// TestProxyLeavesWhatIsCutOff silences a standby, for the members only, and a host of clients. The
// read port must give up the standby, and every lock of those clients must be free within two minutes.
func TestProxyLeavesWhatIsCutOff(t *testing.T) {
	testenv.SkipUnlessLong(t)
	d := &proxyDrill{trio: newTrio(t, "local-nvme", "--profile", "patient")}
	file := d.client.RunDir() + "/proxy.yaml"
	d.must(d.client.Put(t.Context(), file, []byte(d.holdfast("proxy", "issue", "web", "--out", "-")), 0o600))
	d.args = []string{"proxy", "--config", file, "--state", d.client.RunDir(), "--pool", "--listen", "0.0.0.0:6432", "--direct-listen", "0.0.0.0:6433", "--read-listen", "0.0.0.0:6434"}
	d.startProxy()
	primary := d.index(d.whole().Primary)
	var reader *pgx.Conn
	var standby string
	d.within("a session on a standby", func() bool {
		reader = d.session(d.client, d.client.Addr()+":6434")
		return reader != nil && reader.QueryRow(t.Context(), "SELECT host(inet_server_addr()) WHERE pg_is_in_recovery()").Scan(&standby) == nil
	})

	// The standby's host also has the clients: idle ones, ones that await an answer, and busy ones.
	lost := d.hosts[slices.IndexFunc(d.hosts, func(h place.Host) bool { return h.Addr() == standby })]
	const locks = 9
	for i := range locks {
		conn := d.session(lost, []string{d.hosts[primary].Addr() + ":5432", d.client.Addr() + ":6432", d.client.Addr() + ":6433"}[i%3])
		_, err := conn.Exec(t.Context(), fmt.Sprintf("BEGIN; SELECT pg_advisory_xact_lock(%d)", i))
		d.must(err)
		if i >= 3 {
			conn.PgConn().Exec(t.Context(), []string{"SELECT pg_sleep(20)", "SELECT pg_sleep(600)"}[i/6])
		}
	}
	cut := func(other place.Host) {
		d.must(errors.Join(lost.(place.Partitioner).Cut(t.Context(), other), other.(place.Partitioner).Cut(t.Context(), lost)))
	}
	d.nft(slices.Index(d.hosts, lost), "table ip test {\nchain output {\ntype filter hook output priority 0\ntcp dport {5432, 6432, 6433} drop\n}\n}\n")
	for _, h := range d.hosts {
		if h != lost {
			cut(h)
		}
	}
	began := time.Now()
	d.within("the end of the session on the standby", func() bool { return reader.Ping(t.Context()) != nil })
	d.within("free locks", func() bool {
		n, _ := d.local(t.Context(), primary, "SELECT count(*) FROM pg_locks WHERE locktype = 'advisory'")
		return n == "0"
	})
	if took := time.Since(began) - d.stood(began); took > 2*time.Minute {
		t.Errorf("the locks were held for %s", took)
	}
}

func (d *proxyDrill) within(what string, done func() bool) {
	d.t.Helper()
	ctx, cancel := context.WithTimeout(d.t.Context(), 150*time.Second)
	defer cancel()
	began := time.Now()
	if wait.Until(ctx, 500*time.Millisecond, done) != nil {
		d.t.Fatalf("waited in vain for %s; the proxy logged:\n%s", what, &d.log)
	}
	d.t.Logf("%s after %s", what, time.Since(began))
}

// session returns nil if the port is not open yet.
func (d *proxyDrill) session(from place.Host, address string) *pgx.Conn {
	config, err := pgx.ParseConfig("postgres://" + d.user + ":" + d.secret + "@" + address + "/postgres?sslmode=require")
	d.must(err)
	config.DialFunc = from.Dial
	conn, err := pgx.ConnectConfig(d.t.Context(), config)
	if err != nil {
		d.t.Log(err)
		return nil
	}
	d.t.Cleanup(func() { _ = conn.PgConn().Conn().Close() })
	return conn
}
