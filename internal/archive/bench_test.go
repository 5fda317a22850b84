package archive_test

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/basebackup"
	"github.com/holdfast-db/holdfast/internal/archive/ship"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
)

const childEnv = "HOLDFAST_BENCH_BACKUP"

// childBackup is the job of a child process, whose memory can be measured alone.
type childBackup struct {
	Options     archive.Options
	DSN         string
	Incremental bool
}

func TestMain(m *testing.M) {
	if os.Getenv(childEnv) == "" {
		os.Exit(m.Run())
	}
	var job childBackup
	jobErr := json.Unmarshal([]byte(os.Getenv(childEnv)), &job)
	a, openErr := archive.Open(context.Background(), job.Options, "shop")
	source, err := pgx.ParseConfig(job.DSN)
	if err = cmp.Or(jobErr, openErr, err); err == nil {
		_, err = basebackup.Create(context.Background(), a, basebackup.Options{Server: basebackup.Server{Login: source}, Jobs: 2, Incremental: job.Incremental})
	}
	if err != nil {
		fmt.Println(err)
		os.Exit(1)
	}
}

// BenchmarkBackupRestore backs up and restores one database with three
// tools, two jobs each, through TLS to one versitygw. A backup ends when its WAL
// is archived, a restore when the promoted server answers. Memory is the peak
// proportional set size of the tool's processes without PostgreSQL's.
// The data compresses about 3 to 1. HOLDFAST_BENCH_FILES adds that many 8 kB files.
//
//	HOLDFAST_BENCH_MB=1024 go test ./internal/archive -run '^$' -bench BackupRestore -benchtime 1x -timeout 1h
func BenchmarkBackupRestore(b *testing.B) {
	p, gateway, newArchive, rows := benchServer(b)
	for _, tool := range []struct {
		name    string
		prepare func(*server, *s3test.Server) contender
	}{{"holdfast", benchHoldfast}, {"pgbackrest", benchPgBackRest}, {"barman-cloud", benchBarman}} {
		b.Run(tool.name, func(b *testing.B) {
			p.t = b
			p.use(newArchive())
			p.archiveWith("true")
			compete(b, p.site, tool.prepare(p, gateway), rows)
		})
	}
}

// benchDownloaded counts the bytes that were requested from the S3 server.
var benchDownloaded atomic.Int64

// benchServer starts the database and the S3 server.
func benchServer(b *testing.B) (p *server, gateway *s3test.Server, newArchive func() archive.Options, rows string) {
	megabytes, err := strconv.Atoi(cmp.Or(os.Getenv("HOLDFAST_BENCH_MB"), "100"))
	check(b, err)
	s, gateway := newSiteWith(b, os.Getenv("HOLDFAST_PG_BINDIR"), b.TempDir()), s3test.Start(b)
	backend, _ := url.Parse(gateway.Endpoint)
	proxy := httputil.NewSingleHostReverseProxy(backend)
	proxy.ModifyResponse = func(r *http.Response) error {
		if r.Request.Method == http.MethodGet {
			benchDownloaded.Add(max(r.ContentLength, 0))
		}
		return nil
	}
	front := httptest.NewTLSServer(proxy) // pgBackRest requires TLS
	b.Cleanup(front.Close)
	ca, data := s.newPath(), s.newPath()
	check(b, os.WriteFile(ca, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: front.Certificate().Raw}), 0o644))
	s.newServer(data).Init("-k", "-N")
	rows = loadOrders(s, data, megabytes)
	s.configure(data, "wal_level=replica", "max_wal_senders=10", "fsync=on", "archive_mode=on", "archive_command='true'")
	return s.start(data), gateway, func() archive.Options {
		o := gateway.Options(rand.Text())
		o.Endpoint, o.CAFile = front.URL, ca
		return archive.Options{Options: o}
	}, rows
}

func storedMB(b *testing.B, a *archive.Archive, prefix string) (sum float64) {
	objects, err := a.Bucket.List(b.Context(), prefix, "")
	check(b, err)
	for _, o := range objects {
		sum += float64(o.Size) / (1 << 20)
	}
	return sum
}

// loadOrders fills a stopped server with copies of a 32 MB table, which is more than any
// compressor remembers. It returns the number of rows.
func loadOrders(s *site, data string, megabytes int) (rows string) {
	s.configure(data, "wal_level=minimal", "max_wal_senders=0", "fsync=off", "autovacuum=off", "max_wal_size=1GB")
	p := s.start(data)
	p.sql(`CREATE TEMP TABLE sample AS SELECT n::bigint id, md5(n::text)::uuid customer, '2026-01-01'::timestamptz + random() * interval '1 year' placed,
		(random() * 500)::numeric(8, 2) total, (ARRAY['open', 'paid', 'shipped'])[1 + n % 3] state,
		format('{"channel": "web", "currency": "EUR", "gift_wrap": false, "coupon": null, "delivery": "standard", "reference": "%s"}', left(md5((-n)::text), 16)) details
		FROM generate_series(1, 172000) n`,
		fmt.Sprintf("CREATE TABLE orders AS SELECT s.* FROM generate_series(1, %d) copy, LATERAL (SELECT * FROM sample WHERE copy > 0 OFFSET 0) s", max(1, megabytes/32)))
	rows = p.sql("SELECT count(*) FROM orders") // sets the hint bits
	s.run("pg_ctl", "-D", data, "stop")
	if files := os.Getenv("HOLDFAST_BENCH_FILES"); files != "" {
		s.shell(fmt.Sprintf("mkdir %s/files && cd %[1]s/files && yes | head -c $((%s * 8192)) | split -b 8192 -a 6", data, files))
	}
	return rows
}

// contender is one tool's commands.
type contender struct {
	backup, increment func() *exec.Cmd
	restore           func(dir string) *exec.Cmd
	start             func(dir string) *server
}

func compete(b *testing.B, s *site, c contender, rows string) {
	sums := map[string]float64{"ns/op": 0}
	for b.Loop() {
		for unit, value := range backUpAndRestore(b, s, c, rows) {
			sums[unit] += value
		}
	}
	sums["stored-MB"] = storedMB(b, s.store, "")
	for unit, sum := range sums {
		b.ReportMetric(sum/float64(b.N), unit)
	}
}

func backUpAndRestore(b *testing.B, s *site, c contender, rows string) map[string]float64 {
	unix.Sync()
	began, m := time.Now(), map[string]float64{}
	m["backup-peak-MB"] = peakMemory(b, c.backup())
	m["backup-s"] = time.Since(began).Seconds()
	unix.Sync()
	began, dir := time.Now(), s.newPath()
	m["restore-peak-MB"] = peakMemory(b, c.restore(dir))
	r := c.start(dir)
	m["restore-s"] = time.Since(began).Seconds()
	equal(b, "rows", r.sql("SELECT count(*) FROM orders"), rows)
	r.Kill()
	check(b, os.RemoveAll(dir))
	return m
}

func (p *server) archiveWith(command string) {
	p.sql("ALTER SYSTEM SET archive_command = '"+command+"'", "SELECT pg_reload_conf()", "CHECKPOINT")
}

func (s *site) shellCommand(command string) *exec.Cmd {
	return s.install.Command(s.t.Context(), "/", "/bin/sh", "-c", command)
}

func benchHoldfast(p *server, _ *s3test.Server) contender {
	program, o := testbin.Build(p.t), p.options
	p.sql("ALTER SYSTEM SET wal_keep_size = '64MB'", "SELECT pg_reload_conf()")
	p.startShipping(ship.Config{Interval: 250 * time.Millisecond})
	check(p.t, p.shipper.Flush(p.t.Context(), p.lsn()))
	child := func(incremental bool) *exec.Cmd {
		job, err := json.Marshal(childBackup{o, p.DSN(), incremental})
		check(p.t, err)
		cmd := exec.Command(os.Args[0])
		cmd.Env = append(os.Environ(), childEnv+"="+string(job))
		return cmd
	}
	return contender{
		backup:    func() *exec.Cmd { return child(false) },
		increment: func() *exec.Cmd { return child(true) },
		restore: func(dir string) *exec.Cmd {
			return exec.Command(program, "restore", "--from", p.store.URL(), "--to", dir, "--jobs", "2", "--endpoint", o.Endpoint, "--ca-file", o.CAFile, "--credentials-file", o.CredentialsFile)
		},
		start: p.start,
	}
}

const pgBackRestConf = `[global]
repo1-type=s3
repo1-path=%s
repo1-s3-bucket=` + s3test.Bucket + `
repo1-s3-region=` + s3test.Region + `
repo1-s3-key=` + s3test.AccessKey + `
repo1-s3-key-secret=` + s3test.SecretKey + `
repo1-s3-endpoint=%s
repo1-s3-uri-style=path
repo1-storage-verify-tls=n
repo1-bundle=y
compress-type=zst
process-max=2
start-fast=y
log-level-file=off
lock-path=%s
spool-path=%[3]s
%s[shop]
pg1-path=%s
pg1-socket-path=%s
pg1-user=postgres
`

const blockIncrements = "repo1-block=y\n" // since pgBackRest 2.46

func benchPgBackRest(p *server, _ *s3test.Server) contender { return pgBackRest(p, "") }

func pgBackRest(p *server, settings string) contender {
	program, err := exec.LookPath("pgbackrest")
	if err != nil {
		p.t.Skip("needs pgbackrest")
	}
	conf := p.newPath()
	check(p.t, os.WriteFile(conf, fmt.Appendf(nil, pgBackRestConf, strings.TrimPrefix(p.store.URL(), "s3://"+s3test.Bucket), p.options.Endpoint, p.mkdir(), settings, p.Data, p.Socket), 0o644))
	command := program + " --stanza=shop --config=" + conf
	p.shell(command + " stanza-create")
	p.archiveWith(command + " archive-push %p")
	return contender{
		backup:    func() *exec.Cmd { return p.shellCommand(command + " --type=full backup") },
		increment: func() *exec.Cmd { return p.shellCommand(command + " --type=incr backup") },
		restore:   func(dir string) *exec.Cmd { return p.shellCommand(command + " --pg1-path=" + dir + " restore") },
		start:     func(dir string) *server { return p.recoverWith(dir, command+" --pg1-path="+dir+" archive-get ") },
	}
}

func benchBarman(p *server, gateway *s3test.Server) contender {
	p.archiveWith(barman(p.site, gateway, "wal-archive --gzip") + "%p")
	const awaitWAL = `; while ls %s/pg_wal/archive_status | grep -q ready; do sleep 0.05; done`
	return contender{
		backup: func() *exec.Cmd {
			return p.shellCommand("set -e; " + barman(p.site, gateway, "backup --gzip --jobs 2 --immediate-checkpoint -U postgres -h "+p.Socket) + fmt.Sprintf(awaitWAL, p.Data))
		},
		restore: func(dir string) *exec.Cmd {
			backups := p.catalog().Backups
			return p.shellCommand(barman(p.site, gateway, "restore") + backups[len(backups)-1].ID + " " + dir)
		},
		start: func(dir string) *server { return p.recoverWith(dir, barman(p.site, gateway, "wal-restore")) },
	}
}

// peakMemory runs cmd and samples its memory, in MB.
func peakMemory(t testing.TB, cmd *exec.Cmd) (peak float64) {
	var out bytes.Buffer
	cmd.Stdout, cmd.Stderr = &out, &out
	cmd.SysProcAttr = cmp.Or(cmd.SysProcAttr, &unix.SysProcAttr{Setpgid: true})
	check(t, cmd.Start())
	done := make(chan error)
	go func() { done <- cmd.Wait() }()
	for {
		select {
		case err := <-done:
			if err != nil {
				t.Fatalf("%v\n%s", err, &out)
			}
			return peak
		case <-time.After(50 * time.Millisecond):
			peak = max(peak, groupMemory(cmd.Process.Pid)/1024)
		}
	}
}

// groupMemory sums a process group. holdfast starts PostgreSQL in another.
func groupMemory(group int) (kilobytes float64) {
	entries, _ := os.ReadDir("/proc")
	for _, e := range entries {
		pid, _ := strconv.Atoi(e.Name())
		if g, err := unix.Getpgid(pid); err == nil && g == group {
			var size float64
			rollup, _ := os.ReadFile("/proc/" + e.Name() + "/smaps_rollup")
			_, pss, _ := strings.Cut(string(rollup), "\nPss:")
			_, _ = fmt.Sscan(pss, &size)
			kilobytes += size
		}
	}
	return kilobytes
}
