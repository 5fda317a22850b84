package proxy

import (
	"errors"
	"fmt"
	"math"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
)

// BenchmarkThroughput reports the throughput of pgbench -N on one setup as a share of another's.
// Both run all the time, and take short turns, so that a drift in the machine's speed cancels. That
// hides the agents' fixed cost, which docs/examples/throughput.yaml measures.
// HOLDFAST_OTHER_BIN adds a comparison with another holdfast. Run it with -benchtime 1x.
func BenchmarkThroughput(b *testing.B) {
	direct := func(c *clustertest.Cluster) string { return net.JoinHostPort(c.Primary().Host, strconv.Itoa(c.Port)) }
	b.Run("archive", func(b *testing.B) {
		dir := pgtest.New(b, pgtest.BinDir(b)).Socket // Postgres's user may write there
		c := clustertest.Start(b, clustertest.Options{InitFlags: []string{"--archive", dir}})
		compareThroughput(b, c, direct(c), direct(clustertest.Start(b, clustertest.Options{})))
	})
	b.Run("proxy", func(b *testing.B) {
		c := clustertest.Start(b, clustertest.Options{})
		compareThroughput(b, c, c.StartProxy(c.IssueProxy("web")).Listen, direct(c))
	})
	b.Run("feedback", func(b *testing.B) {
		c := clustertest.New(b, clustertest.Options{})
		compareThroughput(b, c, startPlainQuorum(b, c, "hot_standby_feedback=on", "wal_receiver_status_interval=1s"), startPlainQuorum(b, c))
	})
	if other := os.Getenv("HOLDFAST_OTHER_BIN"); other != "" {
		b.Run("other", func(b *testing.B) {
			c := clustertest.Start(b, clustertest.Options{})
			compareThroughput(b, c, direct(c), direct(clustertest.Start(b, clustertest.Options{Binary: other})))
		})
	}
}

// compareThroughput reports the geometric mean of the rounds' ratios, and its standard error.
func compareThroughput(b *testing.B, c *clustertest.Cluster, address, baseline string) {
	for _, at := range []string{address, baseline} {
		if out, err := exec.Command(filepath.Join(c.BinDir, "pgbench"), "-i", "-q", "-s", "2", appURL(at)).CombinedOutput(); err != nil {
			b.Fatalf("%v\n%s", err, out)
		}
		pgbench(b, c, at, 8, 16000, "-N") // every page gets its image in the WAL
	}
	const rounds = 10
	for _, load := range []struct{ clients, transactions int }{{1, 600}, {8, 2400}} {
		tps := func(at string) float64 {
			_, tps := pgbench(b, c, at, load.clients, load.transactions, "-N")
			return tps
		}
		var sum, squares, base float64
		for range rounds {
			base1, own1, own2, base2 := tps(baseline), tps(address), tps(address), tps(baseline)
			ratio := math.Log((own1 + own2) / (base1 + base2))
			sum, squares, base = sum+ratio, squares+ratio*ratio, base+base1+base2
		}
		b.ReportMetric(math.Exp(sum/rounds), fmt.Sprint(load.clients, "-clients-ratio"))
		b.ReportMetric(math.Sqrt((squares-sum*sum/rounds)/(rounds-1)/rounds), fmt.Sprint(load.clients, "-clients-error"))
		b.ReportMetric(base/rounds/2, fmt.Sprint(load.clients, "-clients-baseline-tps"))
	}
}

// startPlainQuorum returns the address of a primary whose commits wait for one of two standbys. They
// have TLS, checksums and the settings, and otherwise Postgres's defaults.
func startPlainQuorum(b *testing.B, c *clustertest.Cluster, settings ...string) (address string) {
	address = c.Address()
	host, port, _ := net.SplitHostPort(address)
	primary := pgtest.New(b, c.BinDir)
	primary.Port, _ = strconv.Atoi(port)
	primary.Init("--data-checksums")
	pair, err := pki.SelfSigned(pki.Request{CommonName: "db", Hosts: []string{host}, Server: true, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour)})
	hba := "local all all trust\nhost all,replication all 127.0.0.0/8 scram-sha-256\n"
	for name, text := range map[string][]byte{"server.crt": pair.CertPEM, "server.key": pair.KeyPEM, "pg_hba.conf": []byte(hba)} {
		file := filepath.Join(primary.Data, name)
		err = errors.Join(err, os.WriteFile(file, text, 0o600))
		if owner := primary.Credential; owner != nil {
			err = errors.Join(err, os.Chown(file, int(owner.Uid), int(owner.Gid)))
		}
	}
	if err != nil {
		b.Fatal(err)
	}
	primary.Start(append(settings, "ssl=on", "listen_addresses="+host, "wal_keep_size=256MB")...)
	primary.Exec("CREATE ROLE app LOGIN REPLICATION PASSWORD '"+clustertest.AppPassword+"'", "CREATE DATABASE app OWNER app")
	for range 2 {
		standby := pgtest.New(b, c.BinDir)
		standby.Run("pg_basebackup", "-d", appURL(address), "-D", standby.Data, "--checkpoint=fast", "--write-recovery-conf")
		standby.Start(settings...)
	}
	primary.Exec("ALTER SYSTEM SET synchronous_standby_names = 'ANY 1 (*)'", "SELECT pg_reload_conf()")
	return address
}
