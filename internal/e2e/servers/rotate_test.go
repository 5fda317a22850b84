package servers

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/holdfast-db/holdfast/internal/infra/pki"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/instance/certs"
	"github.com/holdfast-db/holdfast/internal/node/transport"
	"github.com/holdfast-db/holdfast/internal/provision/clusterdir"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/sshtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// formerColleague has a copy of a cluster directory, and a connection that is already open.
type formerColleague struct {
	conn *tls.Conn
	tls  *tls.Config
}

func (f *formerColleague) connect(t *testing.T, from, to *sshtest.Server) {
	raw, err := from.Dial(t.Context(), to.Addr+":7400")
	must(t, err)
	t.Cleanup(func() { _ = raw.Close() })
	_, err = raw.Write([]byte{transport.Requests})
	must(t, err)
	f.conn = tls.Client(raw, f.tls)
}

func (f *formerColleague) fetchCredential() (c certs.Credential, err error) {
	_ = f.conn.SetDeadline(time.Now().Add(10 * time.Second))
	if _, err := f.conn.Write([]byte("POST " + transport.PathCredential + " HTTP/1.1\r\nHost: a\r\nContent-Length: 2\r\n\r\n{}")); err != nil {
		return c, err
	}
	response, err := http.ReadResponse(bufio.NewReader(f.conn), nil)
	if err != nil {
		return c, err
	}
	defer response.Body.Close() //nolint:errcheck // only read
	return c, json.NewDecoder(response.Body).Decode(&c)
}

func replicate(t *testing.T, from, to *sshtest.Server, c certs.Credential) (*pgconn.PgConn, error) {
	config, err := pgconn.ParseConfig("host=" + to.Addr + " user=holdfast_replication replication=true sslmode=require connect_timeout=10")
	must(t, err)
	config.TLSConfig, err = c.TLSConfig()
	must(t, err)
	config.TLSConfig.VerifyConnection = nil // only the server's verdict counts
	config.DialFunc = func(ctx context.Context, _, address string) (net.Conn, error) { return from.Dial(ctx, address) }
	return pgconn.ConnectConfig(t.Context(), config)
}

// killAtNextStep runs holdfast until it announces a step that is not in seen, and kills it a moment later.
func killAtNextStep(t *testing.T, seen map[string]bool, random *rand.Rand, args []string) (output string, killed bool) {
	cmd := exec.CommandContext(t.Context(), testbin.Build(t), args...)
	var stdout strings.Builder
	cmd.Stdout = &stdout
	stderr, err := cmd.StderrPipe()
	must(t, err)
	must(t, cmd.Start())
	for lines := bufio.NewScanner(stderr); lines.Scan(); {
		t.Log(lines.Text())
		if !seen[lines.Text()] && !strings.HasPrefix(lines.Text(), "holdfast:") {
			seen[lines.Text()] = true
			time.Sleep(time.Duration(random.IntN(600)) * time.Millisecond)
			_ = cmd.Process.Kill()
			break
		}
	}
	err = cmd.Wait()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && !exit.Exited() {
		return "", true
	}
	must(t, err)
	return stdout.String(), false
}

func TestCertRotate(t *testing.T) {
	testenv.SkipUnlessLong(t)
	network := sshtest.NewDebian(t)
	s := network.Servers(t, "", "a", "b", "c", "web")
	web := s[3]
	must(t, web.SSH.Upload(t.Context(), s3test.Program(t), "/var/tmp/versitygw", 0o755))
	web.Shell(t, startS3, "/var/tmp/versitygw", s3test.AccessKey, s3test.SecretKey)
	old := initCluster(t, s[:3], "--profile", "default", "--archive", "s3://backups/pg", "--archive-endpoint", "http://"+web.Addr+":9000",
		"--archive-credentials-file", "/etc/holdfast/orders/s3-credentials")
	must(t, os.WriteFile(old+"/s3-credentials", []byte("[default]\naws_access_key_id="+s3test.AccessKey+"\naws_secret_access_key="+s3test.SecretKey+"\n"), 0o600))
	first := deploy(t, old, "--ssh-config", network.Config)
	primary := named(s, first.Primary)
	must(t, web.SSH.Upload(t.Context(), testbin.Build(t), "/usr/local/bin/holdfast", 0o755))
	must(t, web.SSH.Upload(t.Context(), "../../../packaging/holdfast-proxy@.service", "/etc/systemd/system/holdfast-proxy@.service", 0o644))
	startProxy(t, primary, web)
	web.Shell(t, `cp "$1" /root/old.yaml`, proxyFile)
	primary.Shell(t, "holdfast proxy issue spare --role app --out /root/spare.yaml")
	load := startLoad(t, web, first)
	status := func() (s api.Status) {
		must(t, json.Unmarshal([]byte(primary.Shell(t, "holdfast status --json")), &s))
		return s
	}
	before := status()

	identity, err := pki.LoadIdentity(old + "/c")
	must(t, err)
	colleague := &formerColleague{}
	colleague.tls, err = identity.TLS()
	must(t, err)
	colleague.tls.InsecureSkipVerify = true // only the agent's verdict counts
	colleague.connect(t, web, primary)
	stolen, err := colleague.fetchCredential()
	must(t, err)
	stream, err := replicate(t, web, primary, stolen)
	must(t, err)

	dir := t.TempDir() + "/new orders"
	args := []string{"cert", "rotate", dir, "--host", "b", "--ssh-config", network.Config, "--ssh-user", sshtest.SudoUser}
	contains(t, holdfast(t, 4, "cert", "rotate", old, "--host", "b", "--ssh-config", network.Config), "name a new directory")
	must(t, os.Remove(old+"/ca.key"))
	contains(t, holdfast(t, 4, args...), "still have their old credential", "--proxy HOST", "Nothing was cut off")
	args = append(args, "--proxy", "web")
	out, seen, random := "", map[string]bool{}, rand.New(rand.NewPCG(1, 2))
	for killed := true; killed; {
		out, killed = killAtNextStep(t, seen, random, args)
	}
	contains(t, out, "has a new CA", "has its new token", "proxy-spare.yaml", "has NOT ended", "holdfast role rotate app", "--bucket-key FILE")
	contains(t, holdfast(t, 4, args...), "finished at")
	if after := status(); after.Epoch != before.Epoch || len(seen) < 8 {
		t.Errorf("after %d interruptions, the epoch went from %d to %d", len(seen), before.Epoch, after.Epoch)
	}

	if _, err := colleague.fetchCredential(); err == nil {
		t.Error("the open connection with an old certificate still works")
	}
	if _, err := stream.Exec(t.Context(), "IDENTIFY_SYSTEM").ReadAll(); err == nil {
		t.Error("the open replication session still works")
	}
	if _, err := replicate(t, web, primary, stolen); err == nil {
		t.Error("Postgres accepts an old replication credential")
	}
	for _, member := range s[:3] {
		colleague.connect(t, web, member)
		if _, err := colleague.fetchCredential(); err == nil {
			t.Errorf("%s accepts an old certificate", member.Name)
		}
	}
	// The old token, with the new CA so that the proxy gets as far as sending it.
	contains(t, web.Shell(t, `{ sed '/^token:/d' "$1"; grep ^token: /root/old.yaml; } >/root/stolen.yaml
		timeout 20 holdfast proxy --config /root/stolen.yaml --listen 127.0.0.1:6500 2>&1 || true`, proxyFile), "this credential is revoked")

	// The new directory does all that the old one did, and everything survives a restart.
	if again := deploy(t, dir); len(again.Changes)+len(again.Warnings) > 0 || again.Archive != first.Archive {
		t.Errorf("deploying the new directory: %+v", again)
	}
	primary.Reboot(t)
	awaitReady(t, primary)
	load.verify(t)
	web.Shell(t, "systemctl restart "+proxyUnit)
	awaitOutput(t, primary, "holdfast status", "routing to")
	contains(t, primary.Shell(t, "holdfast backup create"), "s3://backups/pg/orders")
	holdfast(t, 0, "cluster", "join", dir, "--node", "w="+web.Addr+",witness")
	deploy(t, dir, "--ssh-config", network.Config)

	// A second rotation, with a member that joined.
	contains(t, holdfast(t, 0, "cert", "rotate", dir+" 3", "--cluster", dir), "(a, b, c, w)", "has its new token")
	contains(t, holdfast(t, 0, "status", "--cluster", dir+" 3"), "routing to")

	// Only the current directory can renew over ssh.
	for from, want := range map[string]error{dir: pki.ErrOtherCA, dir + " 3": nil} {
		holdfast(t, 0, "cert", "renew", from, "--offline", "--days", "9000")
		access, err := clusterdir.LoadAccess(from)
		must(t, err)
		if err := access.InstallRenewed(t.Context(), from, "a", s[0].Addr+":7400", "/etc/holdfast/orders"); !errors.Is(err, want) {
			t.Errorf("a renewal from %s: %v, want %v", from, err, want)
		}
	}
	renewed, err := os.ReadFile(dir + " 3/a/node.crt")
	must(t, err)
	contains(t, s[0].Shell(t, "cat /etc/holdfast/orders/node.crt"), strings.TrimSpace(string(renewed)))
	awaitReady(t, primary)
	for _, m := range status().Members {
		if len(testenv.OwnAlarms(m.Alarms)) > 0 {
			t.Errorf("%s has the alarms %v", m.Node, m.Alarms)
		}
	}
}
