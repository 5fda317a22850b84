package s3test

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/service/s3"
	"github.com/aws/aws-sdk-go-v2/service/s3/types"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// StartCeph starts Ceph with a versioned bucket, or skips the test if it is not installed. The
// objects are kept in memory. There is no manager, so Ceph sends no telemetry. Stop and Resume
// act on the gateway.
func StartCeph(t testing.TB) *Server {
	t.Helper()
	if testing.Short() {
		t.Skip("starts an S3 server")
	}
	for _, program := range []string{"ceph-mon", "ceph-osd", "radosgw"} {
		if _, err := exec.LookPath(program); err != nil {
			testenv.SkipMissing(t, "ceph", "`make deps-long` installs it")
		}
	}
	s := newServer(t, "127.0.0.1")
	c := ceph{t, filepath.Join(s.dir, "ceph.conf")}
	monitor := fmt.Sprintf("[v2:127.0.0.1:%d]", testenv.Port(t))
	check(t, os.WriteFile(c.config, fmt.Appendf(nil, cephConfig, s.dir, cephID, monitor, s.address), 0o600))
	check(t, os.Mkdir(filepath.Join(s.dir, "osd"), 0o700))

	monmap := filepath.Join(s.dir, "monmap")
	c.run("monmaptool", "--create", "--fsid", cephID, "--addv", "a", monitor, monmap)
	c.run("ceph-mon", "-i", "a", "--mkfs", "--monmap", monmap)
	c.start("ceph-mon", "-i", "a", "-f")
	c.run("ceph", "osd", "create")
	c.run("ceph-osd", "-i", "0", "--mkfs")
	c.start("ceph-osd", "-i", "0", "-f")
	c.run("radosgw-admin", "user", "create", "--uid", "test", "--display-name", "test", "--access-key", AccessKey, "--secret-key", SecretKey)
	s.command = []string{"radosgw", "-c", c.config, "-f"}
	s.Resume(t)

	_, err := s.Client().CreateBucket(t.Context(), &s3.CreateBucketInput{Bucket: aws.String(Bucket)})
	check(t, err)
	s.enableVersioning(t)
	return s
}

// Client returns a plain S3 client, for requests that holdfast never sends.
func (s *Server) Client() *s3.Client {
	return s3.New(s3.Options{
		BaseEndpoint: &s.Endpoint, UsePathStyle: true, Region: Region,
		Credentials: aws.CredentialsProviderFunc(func(context.Context) (aws.Credentials, error) {
			return aws.Credentials{AccessKeyID: AccessKey, SecretAccessKey: SecretKey}, nil
		}),
	})
}

func (s *Server) enableVersioning(t testing.TB) {
	_, err := s.Client().PutBucketVersioning(t.Context(), &s3.PutBucketVersioningInput{
		Bucket: aws.String(Bucket), VersioningConfiguration: &types.VersioningConfiguration{Status: types.BucketVersioningStatusEnabled},
	})
	check(t, err)
}

const cephID = "00000000-0000-4000-8000-000000000001"

const cephConfig = `[global]
fsid = %[2]s
mon host = %[3]s
public addr = 127.0.0.1
cluster addr = 127.0.0.1
ms bind msgr1 = false
ms mon client mode = crc
auth cluster required = none
auth service required = none
auth client required = none
keyring = %[1]s/keyring
run dir = %[1]s
crash dir = %[1]s
admin socket =
log file = %[1]s/ceph.log
mon cluster log file = /dev/null
mon data = %[1]s/mon
mon data avail crit = 0
paxos propose interval = 0.05
osd data = %[1]s/osd
osd objectstore = memstore
memstore device bytes = 4294967296
osd op queue = wpq
osd op num shards = 1
osd crush chooseleaf type = 0
osd pool default size = 1
osd pool default pg num = 4
osd pool default pgp num = 4
osd pool default pg autoscale mode = off
rgw data = %[1]s
rgw frontends = beast endpoint=%[4]s tcp_nodelay=1
rgw thread pool size = 32
`

// ceph runs Ceph's programs with one configuration file.
type ceph struct {
	t      testing.TB
	config string
}

func (c ceph) command(ctx context.Context, program string, args []string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, program, append([]string{"-c", c.config}, args...)...)
	cmd.Env = []string{"PATH=/usr/bin:/bin"} // without CEPH_ARGS, which could name another cluster
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true, Pdeathsig: syscall.SIGKILL}
	return cmd
}

// run waits for a program, which itself waits for the daemons that it needs.
func (c ceph) run(program string, args ...string) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), 2*time.Minute)
	defer cancel()
	if out, err := c.command(ctx, program, args).CombinedOutput(); err != nil {
		log, _ := os.ReadFile(filepath.Join(filepath.Dir(c.config), "ceph.log"))
		c.t.Fatalf("%s %v: %v\n%s\n%s", program, args, err, out, log[max(len(log)-4096, 0):])
	}
}

// start runs a daemon until the test has ended.
func (c ceph) start(program string, args ...string) {
	c.t.Helper()
	cmd := c.command(context.Background(), program, args)
	check(c.t, cmd.Start())
	c.t.Cleanup(func() { _ = cmd.Process.Kill(); _ = cmd.Wait() })
}
