package history

import (
	"cmp"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"syscall"
	"testing"

	pgdriver "github.com/holdfast-db/holdfast/internal/lab/driver/pg"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

// installation is what decides the members' node.yaml.
type installation struct {
	release released.Release // empty once every member runs this checkout's build
	pgBin   string
	prefix  string // of the archive, in the bucket
}

func (h *history) installed() installation { return *h.installation.Load() }

func (h *history) changeInstallation(change func(*installation)) {
	next := h.installed()
	change(&next)
	h.installation.Store(&next)
}

func (h *history) pgProgram(name string) string { return filepath.Join(h.installed().pgBin, name) }

// bootstrap creates the cluster as the manual does, and starts the clients.
func (h *history) bootstrap() {
	h.site = h.newSite("", h.inbox)
	binary, profile := currentBuild, "patient" // a busy machine must not cause failovers
	if r := h.installed().release; r != "" {
		binary = r.Build(h.t, buildDir(h.t))
		if r == released.First {
			profile = "default" // it has no other slow one
		}
	}
	flags := []string{"--mode", "preferred", "--archive", "none"}
	if h.start.required {
		flags[1] = "required"
	}
	for range h.start.members {
		m := h.newHost()
		m.enlist()
		m.binary = binary
		flags = append(flags, "--node", m.Name()+"="+m.Addr())
	}
	a := h.members()[0]
	_, err := h.run(h.client, binary, append([]string{"cluster", "init", clusterName, "--out", initDir, "--bin", h.installed().pgBin, "--profile", profile,
		"--etc", a.DataDir() + "/etc", "--state", a.DataDir() + "/state", "--data", a.pgData(), "--run", a.RunDir() + "/hf",
		"--hba", "host all all all scram-sha-256"}, flags...)...)
	must(err)
	each(h.members(), func(m *member) { must(h.install(m)); m.boot() })

	h.awaitStatus(recovery, "a new cluster", func(s api.Status) bool { return s.Open && len(s.S) == h.start.members-1 })
	first := h.primary()
	_, err = h.run(first, h.pgProgram("psql"), "-X", "-v", "ON_ERROR_STOP=1", "-h", first.RunDir()+"/hf", "-U", "holdfast", "-d", "postgres",
		"-c", "CREATE ROLE dba LOGIN SUPERUSER PASSWORD '"+password+"'", "-c", "CREATE ROLE app LOGIN CREATEDB PASSWORD '"+password+"'", "-c", "CREATE DATABASE app OWNER app")
	must(err)
	_, err = h.query(first.login(appRole, appDatabase), fmt.Sprintf(pgdriver.CreateTable, "public."+ledgerTable))
	must(err)
	for _, m := range h.members() {
		h.startWriter(direct, m)
	}
	if h.installed().release == "" {
		h.startProxy()
	}
}

// install copies a member's directory from the client host to its own.
func (h *history) install(m *member) error {
	for _, name := range []string{"ca.crt", "node.crt", "node.key"} {
		text, err := h.client.Get(h.ctx, path.Join(initDir, m.Name(), name))
		if err != nil {
			return err
		}
		if err := m.Put(h.ctx, m.etc(name), text, 0o600); err != nil {
			return err
		}
	}
	if err := m.Put(h.ctx, m.etc("s3-credentials"), h.credentials, 0o600); err != nil {
		return err
	}
	return h.writeConfig(m, "")
}

var binLine = regexp.MustCompile(`(?m)^  bin: .*$`)

// writeConfig writes node.yaml, with the sections that the installed release has and some further lines.
func (h *history) writeConfig(m *member, further string) error {
	generated, err := h.client.Get(h.ctx, path.Join(initDir, m.Name(), "node.yaml"))
	if err != nil {
		return err
	}
	now := h.installed()
	text := binLine.ReplaceAllLiteralString(string(generated), "  bin: "+now.pgBin+"\n  settings: {max_prepared_transactions: \"4\"}")
	if now.release != released.First {
		text += fmt.Sprintf("\narchive:\n  url: %s\n  endpoint: http://%s\n  credentials_file: %s\n", h.server.Options(now.prefix).URL, h.address(bucketPort), m.etc("s3-credentials"))
	}
	if now.release == "" {
		text += fmt.Sprintf("  full_every: 7d\n  check_every: 1s\npage_check:\n  rate: 500MB\nnotify:\n  webhook: http://%s/\n  format: json\n", h.address(webhookPort))
	}
	return m.Put(h.ctx, m.etc("node.yaml"), []byte(text+further), 0o600)
}

// reconfigure changes node.yaml on every member, and reloads it.
func (a *act) reconfigure(change func(*installation)) {
	a.changeInstallation(change)
	for _, m := range a.members() {
		a.await(harness, "node.yaml on "+m.Name(), func() error { return a.writeConfig(m, "") })
		a.try(func() error { _, err := m.holdfast("config", "reload"); return err })
	}
}

// startProxy starts a proxy on the client host, and a writer on each of its ports.
func (h *history) startProxy() {
	var file string
	h.await(recovery, "a credential for the proxy", func() (err error) {
		file, err = h.primary().holdfast("proxy", "issue", fmt.Sprint("web", h.next()), "--out", "-")
		return err
	})
	must(h.client.Put(h.ctx, "/tmp/proxy/proxy.yaml", []byte(file), 0o600))
	h.launchProxy()
	h.startWriter(pooled, nil)
	h.startWriter(unpooled, nil)
}

// resetProxy makes the proxy forget the epochs that it has seen, as the manual says.
func (h *history) resetProxy() {
	must(h.proxy.Signal(int(syscall.SIGKILL)))
	<-h.proxy.Done()
	_, err := h.run(h.client, "find", "/tmp/proxy", "-type", "f", "!", "-name", "proxy.yaml", "-delete")
	must(err)
	h.launchProxy()
}

func (h *history) launchProxy() {
	log := h.logFile("proxy.log")
	var err error
	h.proxy, err = h.client.Start(h.ctx, place.Cmd{Path: currentBuild, Dir: "/tmp/proxy", Env: h.environment(h.client), Stdout: log, Stderr: log,
		Args: []string{"proxy", "--config", "proxy.yaml", "--state", ".", "--pool", "--listen", "127.0.0.1:" + pooledPort, "--direct-listen", "127.0.0.1:" + unpooledPort}})
	must(err)
	h.await(recovery, "the proxy", func() error { _, err := h.query(h.pooledLogin(appDatabase), "SELECT 1"); return err })
}

// buildDir returns a directory that the hosts can read. Go's cache makes a second build short.
func buildDir(t *testing.T) string {
	dir, err := os.MkdirTemp("/var/tmp", "holdfast-build-") // a host has a /tmp of its own
	if err = cmp.Or(err, os.Chmod(dir, 0o755)); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	return dir
}
