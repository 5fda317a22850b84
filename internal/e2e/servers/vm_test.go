package servers

import (
	"context"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/place/qemu/vm"
	"github.com/holdfast-db/holdfast/internal/lab/place/ssh"
	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/testutil/ledger"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
	"github.com/holdfast-db/holdfast/internal/testutil/vmtest"
)

// noMetadata applies to ssh sessions and to the units.
const noMetadata = `echo SetEnv AWS_EC2_METADATA_DISABLED=true >>/etc/ssh/sshd_config.d/lab.conf
echo 'Defaults env_keep += AWS_EC2_METADATA_DISABLED' >>/etc/sudoers.d/admin
echo DefaultEnvironment=AWS_EC2_METADATA_DISABLED=true >>/etc/systemd/system.conf
systemctl set-environment AWS_EC2_METADATA_DISABLED=true && systemctl reload ssh`

const bootID = "cat /proc/sys/kernel/random/boot_id"

// debianPackage returns $HOLDFAST_DEB, or rebuilds dist/.
func debianPackage(t *testing.T) string {
	t.Helper()
	if path := os.Getenv("HOLDFAST_DEB"); path != "" {
		return path
	}
	root, err := filepath.Abs("../../..")
	must(t, err)
	out, err := exec.CommandContext(t.Context(), "make", "-C", root, "dist", "ARCH=amd64").CombinedOutput()
	debs, _ := filepath.Glob(root + "/dist/*.deb")
	if err != nil || len(debs) != 1 {
		t.Fatalf("make dist: %v\n%s", err, out)
	}
	return debs[0]
}

// postgresRepository returns the files of an apt repository with Debian's PostgreSQL packages.
func postgresRepository(t *testing.T) map[string]string {
	t.Helper()
	dir := t.TempDir()
	cmd := exec.CommandContext(t.Context(), "sh", "-ec", `major=$(apt-cache depends postgresql | sed -n 's/.*Depends: postgresql-//p')
apt-get -qq download postgresql postgresql-common postgresql-client-common libpq5 "postgresql-$major" "postgresql-client-$major"
for deb in *.deb; do
	name=${deb%%_*}.deb && mv "$deb" "$name" && dpkg-deb --field "$name"
	printf 'Filename: ./%s\nSize: %s\nSHA256: %.64s\n\n' "$name" "$(stat -c %s "$name")" "$(sha256sum "$name")"
done >Packages`)
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("download PostgreSQL: %v\n%s", err, out)
	}
	entries, err := os.ReadDir(dir)
	must(t, err)
	files := map[string]string{}
	for _, e := range entries {
		files[e.Name()] = filepath.Join(dir, e.Name())
	}
	return files
}

const removePostgres = `set -e
dpkg --purge $(dpkg-query -W -f '${Package} ' 'postgresql*' 2>/dev/null) >/dev/null 2>&1
rm -rf /etc/postgresql-common /var/lib/postgresql
userdel postgres 2>/dev/null || true
test ! -e /usr/lib/postgresql
echo 'deb [trusted=yes] file:` + vm.FilesDir + ` ./' >/etc/apt/sources.list`

// routerS3 starts an S3 server in the router's network namespace, and returns its endpoint.
func routerS3(t *testing.T, fleet *vm.Fleet, m *vm.Machine) string {
	t.Helper()
	dir := t.TempDir()
	must(t, os.Mkdir(filepath.Join(dir, s3test.Bucket), 0o700))
	cmd := exec.CommandContext(t.Context(), "nsenter", "--net="+fleet.Namespace(), s3test.Program(t), "--port", ":9000", "--quiet", "posix", dir)
	cmd.Env = []string{"ROOT_ACCESS_KEY=" + s3test.AccessKey, "ROOT_SECRET_KEY=" + s3test.SecretKey, "AWS_EC2_METADATA_DISABLED=true"}
	must(t, cmd.Start())
	t.Cleanup(func() { _ = cmd.Wait() })
	router := vmtest.Shell(t, m, `sed 's/.*lab_router=\([^ ]*\).*/\1/' /proc/cmdline`)
	return "http://" + net.JoinHostPort(router, "9000")
}

// TestVMDeploy deploys a cluster with backups, twice, to two hosts with the .deb and one with neither
// holdfast nor PostgreSQL. It then starts the proxy's unit, and reboots the primary under load.
func TestVMDeploy(t *testing.T) {
	vmtest.Require(t)
	spec := func(name string) vm.Spec { return vm.Spec{Name: name, Systemd: true, SlowClock: true} }
	files := postgresRepository(t)
	files["holdfast.deb"] = debianPackage(t)
	fleet, machines := vmtest.Boot(t, files, spec("a"), spec("b"), spec("c"))
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
		defer cancel()
		for _, m := range machines {
			if t.Failed() {
				out, _ := m.Shell(ctx, "journalctl -n 100 -u holdfast-node@orders")
				t.Logf("journal of %s:\n%s", m.Name(), out)
			}
		}
	})
	const install = "dpkg -i " + vm.FilesDir + "/holdfast.deb"
	must(t, remote.Each(machines, func(i int, m *vm.Machine) error {
		_, err := m.Shell(t.Context(), noMetadata+"\n"+[]string{install, install, removePostgres}[i])
		return err
	}))
	dir := t.TempDir() + "/orders"
	holdfast(t, 0, "cluster", "init", "orders", "--out", dir, "--profile", "patient", "--data", vm.DataDir+"/pg/orders",
		"--node", "a="+machines[0].Addr(), "--node", "b="+machines[1].Addr(), "--node", "c="+machines[2].Addr(),
		"--hba", "hostssl all all all scram-sha-256", "--archive", "s3://"+s3test.Bucket+"/pg",
		"--archive-endpoint", routerS3(t, fleet, machines[0]), "--archive-credentials-file", "/etc/holdfast/orders/s3")
	must(t, os.WriteFile(dir+"/s3", []byte("[default]\naws_access_key_id="+s3test.AccessKey+"\naws_secret_access_key="+s3test.SecretKey+"\n"), 0o600))
	args := []string{dir, "--ssh-config", fleet.SSHConfig(), "--ssh-user", vm.SudoUser}
	first := deploy(t, args...)
	if first.Archive == "" || !slices.ContainsFunc(first.Changes, func(c string) bool { return strings.HasPrefix(c, "c: install postgresql") }) {
		t.Errorf("want a backup, and PostgreSQL installed on c: %+v", first)
	}
	if clusters := vmtest.Shell(t, machines[2], "pg_lsclusters -h"); clusters != "" {
		t.Errorf("the package created its own cluster: %s", clusters)
	}
	primary := machines[slices.IndexFunc(machines, func(m *vm.Machine) bool { return m.Name() == first.Primary })]

	const pids = "systemctl show -p MainPID holdfast-node@orders; head -n 1 " + vm.DataDir + "/pg/orders/postmaster.pid"
	before := vmtest.Shell(t, primary, pids)
	if again := deploy(t, args...); len(again.Changes) > 0 {
		t.Errorf("the second run changed %q", again.Changes)
	}
	if after := vmtest.Shell(t, primary, install+" >/dev/null; systemctl reload holdfast-node@orders; "+pids); after != before {
		t.Errorf("a second deployment, a reinstall or a reload restarted the primary: %q, then %q", before, after)
	}

	load := startLoad(t, fleet, first)
	load.awaitWrites(t)
	startProxy(t, fleet, machines[1], load.config.Password)
	boot := vmtest.Shell(t, primary, bootID)
	_, _ = primary.Shell(t.Context(), "reboot") // the connection may drop first
	eventually(t, "the reboot", func(ctx context.Context) bool {
		ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
		defer cancel()
		now, err := primary.Shell(ctx, "systemctl -q is-active holdfast-node@orders && "+bootID)
		return err == nil && now != boot
	})
	if after := deploy(t, args...); len(after.Changes) > 0 || after.Primary == first.Primary {
		t.Errorf("want a new primary and a node that rejoined by itself, got %+v", after)
	}
	journal := vmtest.Shell(t, primary, "journalctl -b -1 -n 60 -u holdfast-node@orders")
	t.Log(journal)
	contains(t, journal, "Switched over to", "is stopped", "Deactivated successfully")
	load.awaitWrites(t)
	load.verify(t)
}

// startProxy follows docs/cluster/proxy.md, and queries the primary through the proxy.
func startProxy(t *testing.T, fleet *vm.Fleet, m *vm.Machine, password string) {
	t.Helper()
	vmtest.Shell(t, m, "holdfast proxy issue web --out /etc/holdfast/orders/proxy.yaml && systemctl enable --now holdfast-proxy@orders")
	t.Cleanup(func() {
		if t.Failed() {
			out, _ := m.Shell(context.WithoutCancel(t.Context()), "journalctl -n 30 -u holdfast-proxy@orders")
			t.Logf("journal of the proxy:\n%s", out)
		}
	})
	line := "*:*:*:app:" + password + "\n"
	host := remote.Host{Target: m.Addr(), Config: fleet.SSHConfig()}
	must(t, host.Put(t.Context(), "/root/.pgpass", strings.NewReader(line), int64(len(line)), 0o600))
	contains(t, vmtest.Shell(t, m, `psql -XAt -h 127.0.0.1 -p 6432 -U app -c "SELECT 'standby: ' || pg_is_in_recovery()"`), "standby: false")
}

// load inserts rows through a deployment's DSN.
type load struct {
	*ledger.Load
	config *pgx.ConnConfig
}

func startLoad(t *testing.T, fleet *vm.Fleet, d deployed) *load {
	t.Helper()
	t.Setenv("PGPASSFILE", d.PasswordFile)
	config, err := pgx.ParseConfig(d.DSN)
	must(t, err)
	clear(config.RuntimeParams) // libpq's keepalive options
	config.DialFunc, config.ConnectTimeout = fleet.Dial, 15*time.Second
	client := ledger.Client{Servers: []*pgconn.Config{config.Config.Copy()}, Pause: 250 * time.Millisecond,
		Write: "CREATE TABLE IF NOT EXISTS t (id bigint); INSERT INTO t VALUES (%d)"}
	return &load{ledger.Start(t, client), config}
}

func (l *load) awaitWrites(t *testing.T) {
	t.Helper()
	now := time.Now()
	eventually(t, "writes", func(context.Context) bool { return l.Wrote(10, now) == nil })
}

func (l *load) verify(t *testing.T) {
	t.Helper()
	l.Stop()
	l.config.ConnectTimeout = time.Minute
	conn, err := pgx.ConnectConfig(t.Context(), l.config)
	must(t, err)
	defer func() { _ = conn.Close(t.Context()) }()
	var ids []string
	must(t, conn.QueryRow(t.Context(), "SELECT array_agg(id::text) FROM t").Scan(&ids))
	l.Acks().Require(t, ids)
}

// TestVMSysrq resets a guest's kernel: flushed data stays, the page cache goes, and a peer hears nothing until power-on.
func TestVMSysrq(t *testing.T) {
	vmtest.Require(t)
	ctx := t.Context()
	vms, machines := vmtest.Boot(t, map[string]string{"holdfast": testbin.Build(t)}, vm.Spec{Name: "a", Systemd: true}, vm.Spec{Name: "b"})
	fleet := &ssh.Fleet{Client: ssh.NoClient, TimeoutFactor: 5}
	for _, m := range machines {
		fleet.Servers = append(fleet.Servers, &ssh.Server{
			Name: m.Name(), SSH: remote.Host{Target: vm.SudoUser + "@" + m.Addr(), Config: vms.SSHConfig()}, Sysrq: true,
			Binary: vm.FilesDir + "/holdfast", Disks: map[string]string{place.LocalDisk: vm.DataDir},
		})
	}
	site, err := fleet.Open(ctx, place.Needs{Uses: []place.Capability{place.CanPower}})
	must(t, err)
	defer site.Discard()
	if got := site.Info().Facts.Evidence; got != result.EvidenceVM {
		t.Errorf("evidence %q", got)
	}
	p, err := site.NewPlace(ctx)
	must(t, err)
	hosts, err := p.Acquire(ctx, []place.HostSpec{{Name: "victim", Disk: place.LocalDisk}, {Name: "peer"}})
	must(t, err)
	victim, power := hosts[0], hosts[0].(place.PowerCycler)
	must(t, victim.(place.MemoryLimiter).LimitMemory(ctx, 512<<20))
	sh := func(script string) string {
		out, err := victim.Run(ctx, place.Cmd{Path: "sh", Args: []string{"-c", script}})
		must(t, err)
		return string(out)
	}
	silent := func() bool {
		ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		_, _ = hosts[1].Dial(ctx, "tcp", net.JoinHostPort(victim.Addr(), "5432"))
		return ctx.Err() != nil
	}
	boot := sh("echo flushed >a; touch b; sync a b .; echo cached >b; " + bootID)
	began, confirmed, err := power.Off(ctx)
	must(t, err)
	t.Logf("the cut is timed to within %v", confirmed.Sub(began))
	must(t, machines[0].Boot(ctx)) // only waits, because the guest reboots by itself
	if !silent() {
		t.Error("the rebooted server answered before power-on")
	}
	must(t, power.On(ctx))
	if got := sh("cat a b"); got != "flushed\n" || sh(bootID) == boot || silent() {
		t.Errorf("want a new kernel that answers and has only the flushed data, got %q", got)
	}
	must(t, p.Release(ctx))
	must(t, site.Close(ctx))
	vmtest.Shell(t, machines[0], "test ! -e /var/lib/holdfast-lab && test ! -e "+vm.DataDir+"/holdfast-lab")
}
