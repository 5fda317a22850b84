package advise

import (
	"cmp"
	"context"
	"fmt"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/result"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/postgres/localpg"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// host runs the written files with the real programs, on loopback and against a local S3 server.
type host struct {
	localpg.Install
	t     *testing.T
	dir   string
	files map[string][]byte
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newHost(t *testing.T, setup string, programs ...string) *host {
	testenv.SkipUnlessLong(t)
	for _, program := range programs {
		testenv.Program(t, program)
	}
	bin, err := postgres.FindBinDir("")
	must(t, err)
	h := &host{t: t}
	h.Install, err = localpg.Find(t.Context(), bin, 0, "")
	must(t, err)
	h.dir, err = os.MkdirTemp("", "hfa")
	must(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(h.dir) })
	root, err := os.OpenRoot(h.dir)
	must(t, err)
	must(t, cmp.Or(h.Chown(root, "."), root.Close()))

	store, err := url.Parse(s3test.Start(t).Endpoint)
	must(t, err)
	front := httptest.NewTLSServer(httputil.NewSingleHostReverseProxy(store)) // pgBackRest requires TLS
	t.Cleanup(front.Close)
	n := Needs{Engine: Postgres}.WithDefaults()
	n.MaxDowntimeMs, n.MaxSiteLossMs = new(30*second), new(5*second)
	a := Advise(n, &Inputs{}, builtInPrices(t))
	h.files, err = a.Files(a.Option(setup), Target{Name: "db", Archive: "s3://" + s3test.Bucket + "/shop", Endpoint: front.URL})
	must(t, err)
	return h
}

func (h *host) write(name, content string) string {
	must(h.t, os.WriteFile(filepath.Join(h.dir, name), []byte(content), 0o644))
	return filepath.Join(h.dir, name)
}

// command runs a shell line as the database's user on the member of that name.
func (h *host) command(ctx context.Context, member, line string) *exec.Cmd {
	conf := strings.NewReplacer("REGION", s3test.Region, "SECRET_ACCESS_KEY", s3test.SecretKey, "ACCESS_KEY_ID", s3test.AccessKey,
		"/DATA_DIRECTORY", filepath.Join(h.dir, member)).Replace(string(h.files["pgbackrest.conf"]))
	file := filepath.Join(h.dir, member+".conf")
	if _, err := os.Stat(file); err != nil {
		h.write(member+".conf", conf)
	}
	cmd := h.Command(ctx, h.dir, "/bin/sh", "-c", "exec "+line)
	// Only what a real host has by default is replaced: paths, the port and the certificate's issuer.
	cmd.Env = []string{"LC_ALL=C.UTF-8", "PATH=" + h.BinDir + ":/usr/bin:/bin", "HOME=" + h.dir, "AWS_EC2_METADATA_DISABLED=true", "PGUSER=postgres", "PGDATABASE=postgres",
		"PGBACKREST_CONFIG=" + file, "PGBACKREST_LOG_PATH=" + h.dir, "PGBACKREST_LOCK_PATH=" + filepath.Join(h.dir, member+".lock"), "PGBACKREST_REPO1_STORAGE_VERIFY_TLS=n"}
	return cmd
}

func (h *host) run(member, line string) string {
	h.t.Helper()
	out, err := localpg.Output(h.command(h.t.Context(), member, line))
	must(h.t, err)
	return out
}

func (h *host) start(member, line string, stop syscall.Signal) {
	ctx, cancel := context.WithCancel(context.Background())
	cmd := h.command(ctx, member, line)
	cmd.Cancel = func() error { return cmd.Process.Signal(stop) }
	done := make(chan string)
	go func() {
		out, _ := localpg.Output(cmd)
		done <- out
	}()
	h.t.Cleanup(func() {
		cancel()
		if out := <-done; h.t.Failed() {
			h.t.Logf("%s:%s", line, localpg.Excerpt(out))
		}
	})
}

// await repeats a line until its output matches.
func (h *host) await(member, line, pattern string) {
	h.t.Helper()
	must(h.t, wait.Retry(h.t.Context(), 2*time.Minute, 500*time.Millisecond, func() error {
		out, err := localpg.Output(h.command(h.t.Context(), member, line))
		if err == nil && !regexp.MustCompile(pattern).MatchString(out) {
			return fmt.Errorf("%s prints %q", line, out)
		}
		return err
	}))
}

func (h *host) psql(port int, sql string) string {
	return fmt.Sprintf(`psql -XAt -h %s -p %d -c "%s"`, h.dir, port, sql)
}

// backUpAndRestore follows the README's pgBackRest steps. A row that only archive_timeout archives must be restored.
func (h *host) backUpAndRestore(primary string, port int) {
	steps := regexp.MustCompile("`(pgbackrest [^`]+)`").FindAllStringSubmatch(string(h.files["README.md"]), -1)
	if len(steps) != 3 {
		h.t.Fatalf("README.md has the steps %q", steps)
	}
	for _, step := range steps {
		h.run(primary, fmt.Sprintf("%s --pg1-port=%d --pg1-socket-path=%s", step[1], port, h.dir))
	}
	h.await(primary, h.psql(port, "SHOW archive_timeout"), "^3s")
	h.run(primary, h.psql(port, "CREATE TABLE after_backup AS SELECT 42 AS n"))
	segment := strings.TrimSpace(h.run(primary, h.psql(port, "SELECT pg_walfile_name(pg_current_wal_lsn())")))
	h.await(primary, h.psql(port, "SELECT last_archived_wal >= '"+segment+"' FROM pg_stat_archiver"), "^t")

	h.run("restored", "pgbackrest --stanza=db --archive-mode=off restore")
	port = testenv.Port(h.t)
	h.start("restored", fmt.Sprintf("postgres -D restored -p %d -k %s -h '' -c synchronous_standby_names= -c hba_file=restored/pg_hba.conf -c ident_file=restored/pg_ident.conf", port, h.dir), syscall.SIGQUIT)
	h.await("restored", h.psql(port, "SELECT n FROM after_backup WHERE NOT pg_is_in_recovery()"), "^42")
}

func TestWrittenPgBackRest(t *testing.T) {
	h := newHost(t, "pg-volume", "pgbackrest")
	h.run("a", "initdb -D a -N -A trust -U postgres")
	h.run("a", fmt.Sprintf(`echo "include '%s'" >> a/postgresql.conf`, h.write("archive.conf", string(h.files["archive.conf"]))))
	h.start("a", fmt.Sprintf("postgres -D a -k %s -h ''", h.dir), syscall.SIGQUIT)
	h.await("a", h.psql(5432, "SELECT 1"), "^1")
	h.backUpAndRestore("a", 5432)
}

const patroniMember = `{scope: shop, name: %[1]s, restapi: {listen: "127.0.0.1:%[2]d", connect_address: "127.0.0.1:%[2]d", authentication: {username: t, password: test}},
 etcd3: {host: "127.0.0.1:%[3]d"}, bootstrap: {dcs: {loop_wait: 1}, initdb: [data-checksums]},
 postgresql: {listen: "127.0.0.1:%[4]d", connect_address: "127.0.0.1:%[4]d", data_dir: %[5]s/%[1]s, pgpass: %[5]s/%[1]s.pgpass, parameters: {unix_socket_directories: %[5]s},
  pg_hba: [local all all trust, host all all 127.0.0.1/32 md5, host replication all 127.0.0.1/32 md5],
  authentication: {superuser: {username: postgres, password: test}, replication: {username: replicator, password: test}}}}`

func TestWrittenPatroni(t *testing.T) {
	h := newHost(t, "patroni", "pgbackrest", "patroni", "etcd")
	etcd, peer := testenv.Port(t), fmt.Sprintf("http://127.0.0.1:%d", testenv.Port(t))
	h.start("etcd", fmt.Sprintf("etcd --data-dir etcd --listen-client-urls http://127.0.0.1:%d --advertise-client-urls http://127.0.0.1:%[1]d "+
		"--listen-peer-urls %[2]s --initial-advertise-peer-urls %[2]s --initial-cluster default=%[2]s", etcd, peer), syscall.SIGKILL)
	ports := map[string]int{}
	for _, member := range []string{"a", "b", "c"} {
		ports[member] = testenv.Port(t)
		h.start(member, "patroni "+h.write(member+".yml", fmt.Sprintf(patroniMember, member, testenv.Port(t), etcd, ports[member], h.dir)), syscall.SIGTERM)
		h.await(member, "patronictl -c a.yml list -f tsv shop", `(?m)\t`+member+`\t.*\t(running|streaming)`)
	}
	h.write("patroni-dcs.yaml", string(h.files["patroni-dcs.yaml"]))
	h.run("a", "patronictl -c a.yml edit-config --force --apply patroni-dcs.yaml")
	h.await("a", h.psql(ports["a"], "SELECT count(*) FROM pg_stat_replication WHERE sync_state IN ('sync', 'quorum')"), "^[12]")
	h.await("a", "patronictl -c a.yml list", "Pending restart")
	h.await("a", "patronictl -c a.yml show-config", `(?s)retry_timeout: 3.*ttl: 20`)
	h.run("a", "patronictl -c a.yml restart --force shop")
	h.await("a", h.psql(ports["a"], "SHOW archive_mode"), "^on")
	h.backUpAndRestore("a", ports["a"])
}

// TestReadmeUsesSudo checks the commands that need root. A study on Kubernetes uses the user's own context.
func TestReadmeUsesSudo(t *testing.T) {
	for _, n := range []Needs{{Engine: Postgres}, {Engine: SQLite}, {Engine: Postgres, Kubernetes: true}, {Engine: SQLite, Kubernetes: true}} {
		a := Advise(n.WithDefaults(), &Inputs{}, builtInPrices(t))
		for _, o := range a.Setups {
			files, err := a.Files(&o, Target{Name: "db", Archive: "s3://backups"})
			if err != nil {
				continue // these needs rule it out
			}
			readme, want := string(files["README.md"]), "\nsudo holdfast lab run "
			if describe(&o, a.Needs).Place == "kubernetes" {
				want = "\nholdfast lab run "
			}
			if !strings.Contains(readme, want) || strings.Contains(readme, "`systemctl") {
				t.Errorf("%s: want %q, and systemctl under sudo:\n%s", o.Name, want, readme)
			}
		}
	}
}

// TestWrittenStudies runs each study of the place local once, and gives its result back to advise.
func TestWrittenStudies(t *testing.T) {
	testenv.SkipUnlessLong(t)
	if os.Geteuid() != 0 {
		t.Skip("the lab needs root")
	}
	testenv.ToolsOnPath(t)
	binary, ran := testbin.Build(t), map[string]bool{}
	for _, n := range []Needs{Needs{Engine: Postgres}.WithDefaults(), {Engine: Postgres, MaxDowntimeMs: new(30 * second)}, Needs{Engine: SQLite}.WithDefaults()} {
		a := Advise(n, &Inputs{}, builtInPrices(t))
		for _, o := range a.Setups {
			files, err := a.Files(&o, Target{Name: "db", Archive: "s3://backups"})
			if err != nil || ran[string(files["study.yaml"])] {
				continue // it needs Kubernetes, or has run
			}
			ran[string(files["study.yaml"])] = true
			t.Run(o.Name+"-as-"+o.setup.lab, func(t *testing.T) {
				if o.Name == "rqlite" {
					testenv.Program(t, "rqlited")
				}
				dir := t.TempDir()
				must(t, os.WriteFile(filepath.Join(dir, "study.yaml"), files["study.yaml"], 0o600))
				out, err := exec.CommandContext(t.Context(), binary, "lab", "run", filepath.Join(dir, "study.yaml"), "--repeat", "1", "--out", filepath.Join(dir, "run")).CombinedOutput()
				if err != nil {
					t.Fatalf("%v\n%s", err, out)
				}
				run, err := result.Read(filepath.Join(dir, "run"))
				must(t, err)
				var in Inputs
				must(t, in.addRun("run", run))
				got := Advise(n, &in, builtInPrices(t)).Option(o.Name)
				t.Logf("commit %s, loss %s, downtime %s", got.Commit.marked(), got.HostLoss.marked(), got.Downtime.marked())
				if got.Commit.Source != Measured || o.setup.labFailsOver && !strings.Contains(got.Downtime.Basis, "run") {
					t.Errorf("advise does not use the run: %+v\n%s", got, out)
				}
			})
		}
	}
}
