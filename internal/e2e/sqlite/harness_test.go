// Package sqlite tests `holdfast sqlite` with the real Litestream.
package sqlite

import (
	"bytes"
	"cmp"
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const (
	patience = 100 * time.Second // a write lock of this process, which is busy, may be told only after a minute
	schema   = "CREATE TABLE IF NOT EXISTS t (id INTEGER PRIMARY KEY, value TEXT);"
)

// TestMain doubles as the application: `PROGRAM write DB` commits rows and logs each to DB.acked.
func TestMain(m *testing.M) {
	if len(os.Args) > 2 && os.Args[1] == "serve" {
		serve(os.Args[2:])
	}
	if len(os.Args) == 4 && os.Args[1] == "uploads" {
		fmt.Fprintln(os.Stderr, "uploads:", runUploads(os.Args[2], os.Args[3]))
		os.Exit(1)
	}
	if len(os.Args) > 3 && os.Args[1] == "load" {
		fmt.Fprintln(os.Stderr, "load:", runLoad(os.Args[2], os.Args[3:]))
		os.Exit(1)
	}
	if len(os.Args) > 5 && os.Args[1] == "foreign" {
		err := runForeignWriter(os.Args[2], os.Args[3], os.Args[4], os.Args[5:])
		if err != nil {
			fmt.Fprintln(os.Stderr, "foreign writer:", err)
			os.Exit(1)
		}
		os.Exit(0)
	}
	if len(os.Args) != 3 || os.Args[1] != "write" {
		os.Exit(m.Run())
	}
	path := os.Args[2]
	db, _ := sql.Open("sqlite", "file:"+path+"?_pragma=busy_timeout(20000)")
	acked, err := os.OpenFile(path+".acked", os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	times, _ := os.OpenFile(os.Getenv("COMMIT_LOG"), os.O_APPEND|os.O_WRONLY, 0) // shared by all hosts
	for i := 0; err == nil && i < 100000; i++ {
		value := fmt.Sprintf("%d/%d", os.Getpid(), i)
		if _, err = db.ExecContext(context.Background(), schema+"INSERT INTO t (value) VALUES (?)", value); err == nil {
			_, err = fmt.Fprintln(acked, value)
			if times != nil {
				fmt.Fprintln(times, time.Now().UnixNano(), os.Getpid(), value)
			}
		}
		time.Sleep(20 * time.Millisecond)
	}
	fmt.Fprintln(os.Stderr, "writer:", err)
	os.Exit(1)
}

// serve is an application that outlasts errors, as a web server does. It connects to each database anew for each commit.
func serve(paths []string) {
	times, _ := os.OpenFile(os.Getenv("COMMIT_LOG"), os.O_APPEND|os.O_WRONLY, 0)
	if faults := os.Getenv("INDEX_FAULTS"); faults != "" {
		go keepIndex(filepath.Dir(paths[0]), faults)
	}
	for i := range 20000 {
		value := fmt.Sprintf("%d/%d", os.Getpid(), i)
		var err error
		for _, path := range paths {
			db, _ := sql.Open("sqlite", "file:"+path+"?_pragma=busy_timeout(20000)")
			_, failed := db.ExecContext(context.Background(), schema+"INSERT INTO t (value) VALUES (?)", value)
			err = errors.Join(err, failed, db.Close())
		}
		logCommit(times, value, err)
		time.Sleep(100 * time.Millisecond)
	}
	os.Exit(1)
}

// site is a bucket and the hosts that use it.
type site struct {
	testing.TB
	url, litestream string
	dir             string // of a file:// bucket
	s3              *s3test.Server
	store           *s3test.Hosted // in front of s3
}

func onDirectory(t *testing.T) *site {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "bucket")
	return &site{TB: t, url: "file://" + dir, dir: dir, litestream: testenv.Litestream(t)}
}

func onS3(t *testing.T, start func(testing.TB) *s3test.Server) *site {
	t.Parallel()
	return aloneOnS3(t, start)
}

// aloneOnS3 is for a test that must not share the CPUs with the others.
func aloneOnS3(t *testing.T, start func(testing.TB) *s3test.Server) *site {
	return hostedSite(t, start(t), 10*time.Millisecond)
}

// hostedSite has a bucket that is some way off, and that slows down with its old versions.
func hostedSite(t testing.TB, server *s3test.Server, latency time.Duration) *site {
	store := server.Hosted(t, s3test.Behaviour{Latency: latency, EntryCost: s3test.CephEntryCost})
	return &site{TB: t, url: "s3://" + s3test.Bucket + "/app", litestream: testenv.Litestream(t), s3: server, store: store}
}

func (s *site) check(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func (s *site) await(what string, ok func() bool) {
	s.Helper()
	for deadline := time.Now().Add(patience); !ok(); time.Sleep(25 * time.Millisecond) {
		if time.Now().After(deadline) {
			s.Fatal("timed out waiting for " + what)
		}
	}
}

// host is a directory with one database, and its own route to the S3 server.
type host struct {
	*site
	db, address string
	env         []string
	program     string                                   // of a release; empty for today's
	route       atomic.Pointer[func(*http.Request) bool] // false drops the request
	downloaded  atomic.Int64                             // bytes of all answers from the S3 server
	endpoint    string                                   // of that route
	wire        *wire                                    // in front of its link; nil if that has a listener of its own

	cmd    *exec.Cmd
	exited chan struct{}
	log    string

	unprivileged bool                // holdfast may not raise a priority, as in a container
	user         *syscall.Credential // nil for that of the test
}

func (s *site) host() *host {
	// The name is awkward, and too long for a socket's path.
	dir := filepath.Join(s.TempDir(), "a $b: é"+strings.Repeat("x", 80))
	s.check(os.Mkdir(dir, 0o700))
	h := &host{site: s, db: filepath.Join(dir, "app.db"), address: fmt.Sprint("127.0.0.1:", testenv.Port(s))}
	h.env = []string{
		"PATH=/usr/bin:/bin", "HOME=" + dir, "HOLDFAST_LITESTREAM=" + s.litestream, "AWS_EC2_METADATA_DISABLED=true",
		"HOLDFAST_PEER_ADDRESS=127.0.0.1:0", // by default, the link listens on every interface
	}
	if s.s3 == nil {
		return h
	}
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if pass := h.route.Load(); pass != nil && !(*pass)(r) {
			panic(http.ErrAbortHandler)
		}
		s.store.ServeHTTP(countingWriter{w, &h.downloaded}, r)
	}))
	s.Cleanup(func() {
		s.setStalled(false)
		proxy.Close()
	})
	h.endpoint = proxy.URL
	h.env = slices.Concat(h.env, s.s3.Env(), []string{"AWS_ENDPOINT_URL=" + proxy.URL})
	return h
}

type countingWriter struct {
	http.ResponseWriter
	bytes *atomic.Int64
}

func (w countingWriter) Write(p []byte) (int, error) {
	w.bytes.Add(int64(len(p)))
	return w.ResponseWriter.Write(p)
}

// Unwrap lets the proxy flush.
func (w countingWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

func (h *host) filter(pass func(*http.Request) bool) { h.route.Store(&pass) }
func (h *host) disconnect()                          { h.filter(func(*http.Request) bool { return false }) }
func (h *host) reconnect()                           { h.route.Store(nil) }

func (h *host) command(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, cmp.Or(h.program, testbin.Build(h)), append([]string{"sqlite"}, args...)...)
	if h.unprivileged && os.Geteuid() == 0 {
		cmd = exec.CommandContext(ctx, "setpriv", append([]string{"--bounding-set=-sys_nice", "--inh-caps=-sys_nice"}, cmd.Args...)...)
	}
	cmd.Env, cmd.SysProcAttr = h.env, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL, Credential: h.user}
	return cmd
}

func (h *host) try(args ...string) (code int, stdout, stderr string) {
	testbin.Build(h)
	ctx, cancel := context.WithTimeout(h.Context(), patience)
	defer cancel()
	var out, errs bytes.Buffer
	cmd := h.command(ctx, args...)
	cmd.Stdout, cmd.Stderr = &out, &errs
	_ = cmd.Run()
	return cmd.ProcessState.ExitCode(), out.String(), errs.String()
}

// run requires an exit code and a text in the output, and returns the standard output.
func (h *host) run(code int, text string, args ...string) []byte {
	h.Helper()
	got, stdout, stderr := h.try(args...)
	if got != code || !strings.Contains(stdout+stderr, text) {
		h.Fatalf("%q: exit %d, want %d and %q:\n%s%s", args, got, code, text, stdout, stderr)
	}
	return []byte(stdout)
}

// once replicates with an application that exits at once.
func (h *host) once(code int, text string, flags ...string) {
	h.Helper()
	h.run(code, text, append([]string{"replicate", h.db, h.url, "--exec", "true"}, flags...)...)
}

func (h *host) start(args ...string) *host {
	log, err := os.CreateTemp(h.TempDir(), "log")
	h.check(err)
	defer log.Close()
	cmd, exited := h.command(h.Context(), append(args, "--listen", h.address)...), make(chan struct{})
	cmd.Stdout, cmd.Stderr = log, log
	if h.wire != nil {
		cmd.Env = append(slices.Clone(cmd.Env), "HOLDFAST_PEER_ADDRESS="+h.wire.address())
	}
	h.check(cmd.Start())
	h.cmd, h.exited, h.log = cmd, exited, log.Name()
	go func() { _ = cmd.Wait(); close(exited) }()
	h.Cleanup(func() {
		<-exited
		if h.Failed() {
			text, _ := os.ReadFile(log.Name())
			h.Logf("%s at %s:\n%s", args[0], h.address, text)
		}
	})
	return h
}

func (h *host) replicate(flags ...string) *host {
	return h.start(append([]string{"replicate", h.db, h.url}, flags...)...)
}

func (h *host) follow(flags ...string) *host {
	return h.start(append([]string{"follow", h.url, h.db}, flags...)...)
}

func (h *host) automatic(flags ...string) *host {
	return h.start(append([]string{"run", h.db, h.url}, flags...)...)
}

// writer is the flag for an application that is a grandchild of holdfast.
func (h *host) writer() string {
	self, err := os.Executable()
	h.check(err)
	return fmt.Sprintf("--exec='%s' write '%s'; exit $?", self, h.db)
}

func (h *host) output() string {
	text, _ := os.ReadFile(h.log)
	return string(text)
}

func (h *host) logged(text string) {
	h.Helper()
	h.await("the log line "+text, func() bool { return strings.Contains(h.output(), text) })
}

func (h *host) exits(code int, text string) {
	h.Helper()
	select {
	case <-h.exited:
	case <-time.After(patience):
		h.Fatal("holdfast did not exit")
	}
	if got := h.cmd.ProcessState.ExitCode(); got != code || !strings.Contains(h.output(), text) {
		h.Fatalf("exit %d, want %d and %q", got, code, text)
	}
	// No child may outlive holdfast, however it ended.
	pids := regexp.MustCompile(`(?m)pid=(\d+)|^(\d+)/0$`).FindAllStringSubmatch(h.output()+strings.Join(h.acked(), "\n"), -1)
	for _, m := range pids {
		h.await("the end of child "+m[0], func() bool {
			line, _ := os.ReadFile("/proc/" + m[1] + m[2] + "/cmdline")
			return !bytes.Contains(line, []byte(h.db))
		})
	}
}

func (h *host) stop() { h.Helper(); h.check(h.cmd.Process.Signal(syscall.SIGTERM)); h.exits(0, "") }
func (h *host) kill() { h.Helper(); _ = h.cmd.Process.Kill(); h.exits(-1, "") }

func (h *host) signalLitestream(signal syscall.Signal) {
	all := regexp.MustCompile(`litestream_pid=(\d+)`).FindAllStringSubmatch(h.output(), -1)
	pid, err := strconv.Atoi(all[len(all)-1][1])
	h.check(err)
	h.check(syscall.Kill(pid, signal))
}

func (h *host) get(route string) (code int, body string) {
	req, _ := http.NewRequestWithContext(h.Context(), http.MethodGet, "http://"+h.address+route, nil)
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return 0, ""
	}
	defer func() { _ = resp.Body.Close() }()
	text, _ := io.ReadAll(resp.Body)
	return resp.StatusCode, string(text)
}

func (h *host) answers(route string, code int, text string) *host {
	h.Helper()
	h.await(fmt.Sprintf("%d and %q from %s", code, text, route), func() bool {
		select {
		case <-h.exited:
			h.Fatal("holdfast exited")
		default:
		}
		got, body := h.get(route)
		return got == code && strings.Contains(body, text)
	})
	return h
}

func (h *host) healthy() *host { h.Helper(); return h.answers("/health", http.StatusOK, "") }

func (h *host) promote(flags ...string) (p sqlite.Promotion) {
	h.Helper()
	h.check(json.Unmarshal(h.run(0, "", append([]string{"promote", h.db, "--json"}, flags...)...), &p))
	return p
}

// promoteWithLoss requires that promote names the loss and refuses, and then gives its consent.
func (h *host) promoteWithLoss(path string) (p sqlite.Promotion) {
	h.Helper()
	h.run(4, "--allow-data-loss", "promote", path)
	h.check(json.Unmarshal(h.run(0, "", "promote", path, "--json", "--allow-data-loss"), &p))
	return p
}

// staysStandby requires that the host runs for so long without taking over.
func (h *host) staysStandby(length time.Duration) *host {
	h.Helper()
	starts := h.starts()
	time.Sleep(length)
	if code, _ := h.get("/primary"); code != http.StatusServiceUnavailable || h.starts() != starts {
		h.Fatalf("/primary answers %d, after %d starts of the application", code, h.starts()-starts)
	}
	return h
}

func (h *host) status() (s replica.Status) {
	_, out, stderr := h.try("status", h.url, "--json")
	if err := json.Unmarshal([]byte(out), &s); err != nil {
		h.Fatalf("status: %v: %s", err, stderr)
	}
	return s
}

func (h *host) open(mode string) *sql.DB {
	db, err := sql.Open("sqlite", "file:"+h.db+"?_pragma=busy_timeout(20000)&mode="+mode)
	h.check(err)
	db.SetMaxOpenConns(1)
	return db
}

func (h *host) exec(query string) *host {
	h.Helper()
	db := h.open("rwc")
	defer func() { _ = db.Close() }()
	_, err := db.ExecContext(h.Context(), schema+query)
	h.check(err)
	return h
}

func (h *host) insert(value string) *host {
	h.Helper()
	return h.exec("INSERT INTO t (value) VALUES ('" + value + "')")
}

// values returns the rows in commit order, each followed by a space, or the error's text.
func values(db *sql.DB) (all string) {
	if err := db.QueryRowContext(context.Background(), "SELECT coalesce(group_concat(value || ' ', '' ORDER BY id), '') FROM t").Scan(&all); err != nil {
		return err.Error()
	}
	return all
}

func (h *host) rows() string {
	db := h.open("ro")
	defer func() { _ = db.Close() }()
	return values(db)
}

func (h *host) has(want string) {
	h.Helper()
	if got := h.rows(); got != want {
		h.Fatalf("rows are %q, want %q", got, want)
	}
}

func (h *host) receives(value string) {
	h.Helper()
	h.await("row "+value, func() bool { return slices.Contains(strings.Fields(h.rows()), value) })
}

func (h *host) acked() []string {
	text, _ := os.ReadFile(h.db + ".acked")
	return strings.Fields(string(text))
}

// writes waits for the application to commit a new row, and returns it.
func (h *host) writes() string {
	h.Helper()
	n := len(h.acked()) + 1
	h.await("a commit", func() bool { return len(h.acked()) > n })
	return h.acked()[n]
}

func (s *site) restored(flags ...string) *host {
	s.Helper()
	h := s.host()
	h.run(0, "Restored", append([]string{"restore", s.url, h.db}, flags...)...)
	return h
}

func (s *site) copyFiles(args ...string) {
	s.Helper()
	s.check(exec.CommandContext(s.Context(), "cp", append([]string{"-a"}, args...)...).Run())
}

// kept returns the one file that was set aside.
func (h *host) kept(pattern string) *host {
	h.Helper()
	files, _ := filepath.Glob(h.db + pattern)
	if len(files) != 1 {
		h.Fatalf("kept files: %q", files)
	}
	return &host{site: h.site, db: files[0]}
}
