// Package s3test starts a real S3 server on loopback for a test.
package s3test

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// The server's only bucket and its credentials, in the form that Garage requires.
const (
	Bucket    = "backups"
	Region    = "us-east-1"
	AccessKey = "GK000000000000000000000001"
	SecretKey = "0000000000000000000000000000000000000000000000000000000000000002"
)

// Server is a running S3 server. It ends with the test.
type Server struct {
	Endpoint        string
	CredentialsFile string // readable by every user

	dir     string
	address string
	command []string
	cmd     *exec.Cmd
}

// Start starts versitygw, or skips the test if `make deps-test` has not built it.
func Start(t testing.TB) *Server {
	t.Helper()
	return StartOn(t, "127.0.0.1")
}

// StartOn is Start on an address of the test's own network namespace.
func StartOn(t testing.TB, host string) *Server {
	t.Helper()
	return startVersitygw(t, host)
}

// StartVersioned is Start with a bucket that keeps old versions.
func StartVersioned(t testing.TB) *Server {
	t.Helper()
	s := startVersitygw(t, "127.0.0.1", "--versioning-dir", t.TempDir())
	s.enableVersioning(t)
	return s
}

func startVersitygw(t testing.TB, host string, flags ...string) *Server {
	t.Helper()
	program := Program(t)
	s := newServer(t, host)
	data := filepath.Join(s.dir, "data")
	check(t, os.MkdirAll(filepath.Join(data, Bucket), 0o700))
	s.command = slices.Concat([]string{program, "--port", s.address, "--quiet", "--keep-alive", "posix"}, flags, []string{data})
	s.Resume(t)
	return s
}

// Program returns the path of versitygw, for a test that runs it on another host.
func Program(t testing.TB) string {
	t.Helper()
	return tool(t, "versitygw-v1.12.0")
}

// StartGarage starts Garage, or skips the test if it is not installed.
func StartGarage(t testing.TB) *Server {
	t.Helper()
	program := tool(t, "garage/bin/garage")
	s := newServer(t, "127.0.0.1")
	file := filepath.Join(s.dir, "garage.toml")
	check(t, os.WriteFile(file, fmt.Appendf(nil, garageConfig, s.dir, testenv.Port(t), SecretKey, Region, s.address), 0o600))
	s.command = []string{program, "-c", file, "server"}
	s.Resume(t)
	admin := func(args ...string) string {
		out, err := exec.CommandContext(t.Context(), program, append([]string{"-c", file}, args...)...).Output()
		if err != nil {
			t.Fatalf("garage %v: %v", args, err)
		}
		return string(out)
	}
	id, _, _ := strings.Cut(admin("node", "id", "-q"), "@")
	admin("layout", "assign", "-z", "test", "-c", "1G", id)
	admin("layout", "apply", "--version", "1")
	admin("key", "import", "--yes", AccessKey, SecretKey)
	admin("bucket", "create", Bucket)
	admin("bucket", "allow", "--read", "--write", Bucket, "--key", AccessKey)
	return s
}

const garageConfig = `metadata_dir = "%[1]s/meta"
data_dir = "%[1]s/data"
replication_factor = 1
rpc_bind_addr = "127.0.0.1:%[2]d"
rpc_public_addr = "127.0.0.1:%[2]d"
rpc_secret = %[3]q
[s3_api]
s3_region = %[4]q
api_bind_addr = %[5]q
`

func newServer(t testing.TB, host string) *Server {
	check(t, os.Setenv("AWS_EC2_METADATA_DISABLED", "true")) // t.Setenv would rule out parallel tests
	dir, err := os.MkdirTemp("", "holdfast-s3-")
	check(t, err)
	s := &Server{dir: dir, address: net.JoinHostPort(host, strconv.Itoa(testenv.Port(t))), CredentialsFile: filepath.Join(dir, "credentials")}
	s.Endpoint = "http://" + s.address
	t.Cleanup(func() { s.Stop(); _ = os.RemoveAll(dir) })
	check(t, os.Chmod(dir, 0o755))
	check(t, os.WriteFile(s.CredentialsFile, []byte("[default]\naws_access_key_id="+AccessKey+"\naws_secret_access_key="+SecretKey+"\n"), 0o644))
	return s
}

// Options locates a prefix in the server's bucket.
func (s *Server) Options(prefix string) bucket.Options {
	return bucket.Options{URL: "s3://" + path.Join(Bucket, prefix), Endpoint: s.Endpoint, Region: Region, CredentialsFile: s.CredentialsFile}
}

// Env is the environment that points another program at the server.
func (s *Server) Env() []string {
	return []string{
		"AWS_ACCESS_KEY_ID=" + AccessKey, "AWS_SECRET_ACCESS_KEY=" + SecretKey, "AWS_DEFAULT_REGION=" + Region,
		"AWS_ENDPOINT_URL=" + s.Endpoint, "AWS_EC2_METADATA_DISABLED=true",
	}
}

// Stop kills the server and keeps its objects.
func (s *Server) Stop() {
	if s.cmd != nil {
		_ = s.cmd.Process.Kill()
		_ = s.cmd.Wait()
		s.cmd = nil
	}
}

// Resume starts a stopped server on the same port.
func (s *Server) Resume(t testing.TB) {
	t.Helper()
	var output bytes.Buffer
	cmd := exec.CommandContext(context.Background(), s.command[0], s.command[1:]...)
	cmd.Env = []string{"ROOT_ACCESS_KEY=" + AccessKey, "ROOT_SECRET_KEY=" + SecretKey, "AWS_EC2_METADATA_DISABLED=true"}
	cmd.Stdout, cmd.Stderr = &output, &output
	// Where the kernel schedules by session, this gives the bucket a share of the CPUs that its clients cannot take.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
	check(t, cmd.Start())
	s.cmd = cmd
	for deadline := time.Now().Add(30 * time.Second); time.Now().Before(deadline); time.Sleep(20 * time.Millisecond) {
		if conn, err := new(net.Dialer).DialContext(t.Context(), "tcp", s.address); err == nil {
			_ = conn.Close()
			return
		}
	}
	s.Stop()
	t.Fatalf("%s did not start:\n%s", s.command[0], &output)
}

// tool finds a program in the repository's .tools directory.
func tool(t testing.TB, name string) string {
	t.Helper()
	if testing.Short() {
		t.Skip("starts an S3 server")
	}
	dir, err := os.Getwd()
	check(t, err)
	for ; dir != "/"; dir = filepath.Dir(dir) {
		if program, err := exec.LookPath(filepath.Join(dir, ".tools", name)); err == nil {
			return program
		}
	}
	testenv.SkipMissing(t, filepath.Base(name), "`make deps-test` installs versitygw, and `make deps-long` Garage")
	return ""
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
