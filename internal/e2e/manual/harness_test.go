// Package manual runs the commands of the manual's pages as they are written.
//
// Every command runs on a Debian 13 host with systemd and apt, including those for the reader's
// workstation. These hosts reach only each other, so nothing can contact an example's host.
package manual

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/remote"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/manualtest"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/sshtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const (
	nodeFile  = "/etc/holdfast/orders/node.yaml"
	nodeUnit  = "holdfast-node@orders"
	dataDir   = "/var/lib/postgresql/holdfast/orders"
	withStore = "--archive s3://backups/pg --archive-endpoint https://s3.example.com --archive-credentials-file /etc/holdfast/orders/s3-credentials"
)

// site is the reader's workstation and hosts. The workstation also runs the bucket and receives notifications.
type site struct {
	t           *testing.T
	network     *sshtest.Network
	workstation *host
	hosts       map[string]*host
	publicKey   string
	major       string   // of the distribution's PostgreSQL
	examples    []string // pairs of a page's placeholder and its value here
	requests    sync.Map // the paths that notifications went to
}

type host struct {
	*sshtest.Server
	site *site
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

const startStore = `mkdir -p /mnt/disk/s3/backups
ROOT_ACCESS_KEY=$1 ROOT_SECRET_KEY=$2 setsid /var/tmp/versitygw --port :9000 --quiet posix /mnt/disk/s3 </dev/null >/dev/null 2>&1 &
mkdir -p -m 700 /root/.ssh
ssh-keygen -q -t ed25519 -N '' -f /root/.ssh/id_ed25519
cat /root/.ssh/id_ed25519.pub`

func newSite(t *testing.T) *site {
	testenv.SkipUnlessLong(t)
	s := &site{t: t, network: sshtest.NewDebian(t), hosts: map[string]*host{}}
	w := s.boot("workstation")
	w.InstallPostgres(t)
	s.workstation, s.major = w, w.Shell(t, "ls /usr/lib/postgresql | sort -n | tail -n 1")
	w.installTarball()
	must(t, w.SSH.Upload(t.Context(), s3test.Program(t), "/var/tmp/versitygw", 0o755))
	s.publicKey = w.Shell(t, startStore, s3test.AccessKey, s3test.SecretKey)

	listener, err := w.Host.Listen(t.Context(), "tcp", w.Addr+":8080")
	must(t, err)
	receiver := &http.Server{ReadHeaderTimeout: time.Minute, Handler: http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { s.requests.Store(r.URL.Path, true) })}
	go func() { _ = receiver.Serve(listener) }()
	t.Cleanup(func() { _ = receiver.Close() })

	s.replace("https://s3.example.com", "http://"+w.Addr+":9000", "db.example.com", w.Addr,
		"https://hooks.slack.com", "http://"+w.Addr+":8080", "https://hc-ping.com", "http://"+w.Addr+":8080",
		"key_id = ...", "key_id = "+s3test.AccessKey, "access_key = ...", "access_key = "+s3test.SecretKey,
		"--memory 16GB", "--memory 1GB", "--config FILE", "--config "+nodeFile, "/usr/lib/postgresql/15/", "/usr/lib/postgresql/"+s.major+"/")
	return s
}

func (s *site) boot(name string) *host {
	server, err := s.network.Add(s.t.Context(), sshtest.Options{Name: name, AuthorizedKey: s.publicKey})
	must(s.t, err)
	server.LogJournal(s.t)
	return &host{server, s}
}

// add boots a host, which takes the place of an example's address.
func (s *site) add(name, example string) *host {
	h := s.boot(name)
	s.hosts[h.Addr] = h
	s.replace(example, h.Addr)
	s.workstation.Shell(s.t, `ssh-keyscan -t ed25519 "$1" >>/root/.ssh/known_hosts`, h.Addr)
	return h
}

// addThree boots the hosts that the examples have in a subnet, such as 10.0.0.
func (s *site) addThree(subnet string) (hosts []*host) {
	for i := range 3 {
		hosts = append(hosts, s.add(fmt.Sprint("host", len(s.hosts)+1), fmt.Sprint(subnet, ".", i+1)))
	}
	return hosts
}

// replace adds pairs of a placeholder and its value. They take precedence over earlier ones.
func (s *site) replace(pairs ...string) { s.examples = append(pairs, s.examples...) }

var exampleHost = regexp.MustCompile(`https://|example\.com|\b10\.0\.\d+\.\d+`)

// fill replaces the placeholders in text. It fails the test if an example's host remains.
func (s *site) fill(text string) string {
	s.t.Helper()
	text = strings.NewReplacer(s.examples...).Replace(text)
	if exampleHost.MatchString(text) {
		s.t.Fatalf("the test has no replacement for a host in:\n%s", text)
	}
	return text
}

// deploy starts the cluster "orders" on three new hosts, for the pages that assume one.
func (s *site) deploy(initFlags, deployFlags string) []*host {
	s.t.Helper()
	hosts := s.addThree("10.0.0")
	s.deployOnAdded(initFlags, deployFlags)
	return hosts
}

func (s *site) deployOnAdded(initFlags, deployFlags string) {
	s.t.Helper()
	s.workstation.run("holdfast cluster init orders --node a=10.0.0.1 --node b=10.0.0.2 --node c=10.0.0.3 --profile patient --archive none " + initFlags)
	s.workstation.writeCredentials("orders/s3-credentials")
	s.workstation.run("holdfast cluster deploy orders " + deployFlags)
}

// A command that lacks --endpoint must fail on this server, and not turn to AWS.
const prelude = "export AWS_ENDPOINT_URL=http://127.0.0.1:1 DEBIAN_FRONTEND=noninteractive; cd /root; exec 2>&1\n"

// try runs a script as root until its first error. It returns the output and the exit code.
func (h *host) try(script, input string) (string, int) {
	t := h.site.t
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	var out strings.Builder
	args := []string{"bash", "-eo", "pipefail", "-c", prelude + h.site.fill(script)}
	err := h.SSH.Exec(ctx, remote.Cmd{Args: args, Stdin: strings.NewReader(input), Stdout: &out})
	if failed, ok := errors.AsType[*remote.Error](err); ok {
		return out.String() + failed.Stderr, failed.Code
	} else if err != nil {
		t.Fatalf("%s: %v\n%s", script, err, &out)
	}
	return out.String(), 0
}

// answer runs a script with what the reader would type, and expects an exit code.
func (h *host) answer(script, input string, code int) string {
	t := h.site.t
	t.Helper()
	out, got := h.try(script, input)
	t.Logf("%s# %s\n%s", h.Name, strings.TrimSpace(script), out)
	if got != code {
		t.Fatalf("exit code %d, want %d", got, code)
	}
	return out
}

func (h *host) run(script string) string {
	h.site.t.Helper()
	return h.answer(script, "", 0)
}

// until repeats a script until check accepts its output.
func (h *host) until(script string, check func(out string) error) string {
	t := h.site.t
	t.Helper()
	for deadline := time.Now().Add(2 * time.Minute); ; time.Sleep(time.Second) {
		out, _ := h.try(script, "")
		if err := check(out); err == nil {
			return out
		} else if time.Now().After(deadline) {
			t.Fatalf("%s on %s: %v:\n%s", script, h.Name, err, out)
		}
	}
}

// await repeats a script until its output has the lines of want.
func (h *host) await(script, want string) string {
	h.site.t.Helper()
	return h.until(script, func(out string) error { return manualtest.Match(out, h.site.fill(want)) })
}

// shows checks that the output of a command has the lines of want.
func (s *site) shows(got, want string) {
	s.t.Helper()
	if err := manualtest.Match(got, s.fill(want)); err != nil {
		s.t.Errorf("%v:\n%s", err, got)
	}
}

// find returns the first group of a pattern in the output of a command.
func (s *site) find(pattern, out string) string {
	s.t.Helper()
	m := regexp.MustCompile(pattern).FindStringSubmatch(out)
	if m == nil {
		s.t.Fatalf("%s is missing from:\n%s", pattern, out)
	}
	return m[1]
}

func (h *host) write(path, text string) {
	h.site.t.Helper()
	h.answer("umask 077; cat >"+path, h.site.fill(text), 0)
}

func (h *host) writeCredentials(path string) {
	h.site.t.Helper()
	h.write(path, manualtest.Read(h.site.t, "cluster/install.md").Block("[default]").Text)
}

// installTarball does what the install page says for the tarball.
func (h *host) installTarball() {
	t := h.site.t
	must(t, h.SSH.Upload(t.Context(), h.site.network.Binary, "/usr/bin/holdfast", 0o755))
	units, err := filepath.Glob("../../../packaging/*.service")
	must(t, err)
	for _, unit := range units {
		must(t, h.SSH.Upload(t.Context(), unit, "/etc/systemd/system/"+filepath.Base(unit), 0o644))
	}
}

func psql(database, statement string) string {
	return "psql -XqAt -h /run/holdfast/orders -U holdfast -d " + remote.Quote(database, "-c", statement)
}

// sql runs a statement on this member.
func (h *host) sql(database, statement string) string {
	h.site.t.Helper()
	return h.run(psql(database, statement))
}

func (h *host) awaitStatus(what string, reached func(api.Status) bool) (status api.Status) {
	h.site.t.Helper()
	h.until("holdfast status --json 2>/dev/null", func(out string) error {
		status = api.Status{}
		if json.Unmarshal([]byte(out), &status) != nil || !reached(status) {
			return errors.New("want " + what)
		}
		return nil
	})
	return status
}

// awaitNoAlarm waits until every member answers, and has no alarm with one of these prefixes.
func (h *host) awaitNoAlarm(prefixes ...string) {
	h.site.t.Helper()
	h.awaitStatus(fmt.Sprint("no alarm of ", prefixes), func(s api.Status) bool {
		return s.Open && !slices.ContainsFunc(s.Members, func(m api.Member) bool {
			for name := range m.Alarms {
				if slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(string(name), prefix) }) {
					return true
				}
			}
			return !m.Answers
		})
	})
}

// primary waits until the cluster of this member accepts writes, and returns the host that does.
func (h *host) primary() *host {
	t := h.site.t
	t.Helper()
	status := h.awaitStatus("a primary", func(s api.Status) bool { return s.Open })
	for _, m := range status.Members {
		if address, _, _ := strings.Cut(m.Postgres, ":"); m.Node == status.Primary {
			return h.site.hosts[address]
		}
	}
	t.Fatalf("no member is the primary: %+v", status)
	return nil
}

func (h *host) awaitReady() {
	h.site.t.Helper()
	h.await("holdfast status", "Failover: ready")
}

func (s *site) powerOff(hosts ...*host) {
	must(s.t, remote.Each(hosts, func(_ int, h *host) error { return h.Off(s.t.Context()) }))
}
