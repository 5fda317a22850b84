package sqlite

import (
	"crypto/rand"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

var fourFiles = []string{"app.db", "cache.db", "queue.db", "cable.db"}

// fleet is a group whose application outlasts errors, and may have several databases.
type fleet struct {
	*group
	files     []string           // more than one means a directory
	withToken bool               // the hosts get --token-file and --peer-address
	diskMB    int                // of a file system for each host; 0 shares the test's
	command   func(*host) string // replaces the application
	token     string
	flags     []string
	program   string // of a release, for the hosts that are added from now on

	self, workload string // the application's program, and its first arguments
	jobs           string // the directory of runLoad's jobs
	env            []string
	user           *syscall.Credential
}

func (s *site) fleet(files ...string) *fleet {
	self, err := os.Executable()
	s.check(err)
	f := &fleet{group: s.group(0), files: files, token: filepath.Join(s.TempDir(), "token"), self: self, workload: "serve"}
	s.check(os.WriteFile(f.token, []byte(rand.Text()), 0o600))
	return f
}

// add prepares a host, but does not start it. Its db is the first file.
func (f *fleet) add() *host {
	h := f.host().wired()
	h.program, h.user = f.program, f.user
	h.env = slices.Concat(h.env, f.env, []string{"COMMIT_LOG=" + f.log, "COMMIT_HOST=" + h.address})
	disk := filepath.Dir(h.db)
	if f.diskMB > 0 {
		if err := syscall.Mount("tmpfs", disk, "tmpfs", 0, fmt.Sprintf("size=%dm", f.diskMB)); err != nil {
			testenv.SkipMissing(f, "root", "mounting a small file system needs it")
		}
		f.Cleanup(func() { _ = syscall.Unmount(disk, syscall.MNT_DETACH) })
	}
	h.db = filepath.Join(disk, "storage", f.files[0])
	f.check(os.Mkdir(filepath.Dir(h.db), 0o700))
	if f.user != nil {
		f.giveAway(filepath.Dir(disk))
	}
	f.hosts = append(f.hosts, h)
	return h
}

// path is the argument DB.
func (f *fleet) path(h *host) string {
	if len(f.files) > 1 {
		return filepath.Dir(h.db)
	}
	return h.db
}

// beside returns another database of the host's directory.
func (h *host) beside(name string) *host {
	return &host{site: h.site, db: filepath.Join(filepath.Dir(h.db), name)}
}

func (f *fleet) application(h *host) string {
	command := fmt.Sprintf("'%s' %s", f.self, f.workload)
	for _, name := range f.files {
		command += " '" + h.beside(name).db + "'"
	}
	return command
}

func (f *fleet) launch(h *host) *host {
	command := f.application
	if f.command != nil {
		command = f.command
	}
	args := []string{"run", f.path(h), f.url, "--exec", command(h)}
	if f.withToken {
		args = append(args, "--token-file", f.token, "--peer-address", h.wire.address())
	}
	return h.start(append(args, f.flags...)...)
}

// start starts one host as the primary and the others as standbys, and returns them when all are ready.
func (f *fleet) start(size int) []*host {
	f.Helper()
	f.launch(f.add()).healthy()
	for range size - 1 {
		f.launch(f.add())
	}
	f.ready()
	return f.hosts
}

// ready waits until one standby could take over, and every other could too or is a spare.
func (f *fleet) ready() (s replica.Status) {
	f.Helper()
	observer := f.host()
	if !slices.ContainsFunc(f.hosts, func(h *host) bool { return h.program != f.program }) {
		observer.program = f.program // today's status calls no hosts of a release ready
	}
	defer func() {
		if f.Failed() {
			f.Logf("last status: %+v", s)
		}
	}()
	f.await("standbys that are ready", func() bool {
		s = observer.status()
		ready := slices.DeleteFunc(slices.Clone(s.Hosts), func(h replica.Host) bool { return !h.Ready && !h.Spare })
		return s.Healthy && s.FailoverReady && len(ready) == len(f.hosts)-1
	})
	return s
}

// standby returns the host that commits wait for.
func (g *group) standby() (named *host) {
	g.Helper()
	g.await("a synchronous standby", func() bool {
		for _, h := range g.hosts {
			_, body := h.get("/health")
			if strings.Contains(body, `"role":"standby"`) && strings.Contains(body, `"synchronous":true`) {
				named = h
			}
		}
		return named != nil
	})
	return named
}

// commit waits for a new commit to every file, and returns it.
func (f *fleet) commit() commit {
	f.Helper()
	n := len(f.commits())
	f.await("a commit", func() bool { return len(f.commits()) > n })
	return f.commits()[n]
}

// holds requires that each file of the host has every commit so far.
func (f *fleet) holds(h *host, commits []commit) {
	f.Helper()
	for _, name := range f.files {
		if lost := h.beside(name).lacks(commits); len(lost) > 0 {
			f.Fatalf("%s lacks %d of %d commits, first %s", name, len(lost), len(commits), lost[0].value)
		}
	}
}

// lacks returns the commits that are not in the host's file.
func (h *host) lacks(commits []commit) []commit {
	rows := setOf(h.rows())
	return slices.DeleteFunc(slices.Clone(commits), func(c commit) bool { return rows[c.value] })
}

// fill uses up the disk of a host.
func (h *host) fill() (free func()) {
	log, err := os.Create(filepath.Join(filepath.Dir(filepath.Dir(h.db)), "log"))
	h.check(err)
	for block := make([]byte, 64<<10); err == nil; {
		_, err = log.Write(block)
	}
	h.check(log.Close())
	return func() { h.check(os.Remove(log.Name())) }
}

func (h *host) isPrimary() bool {
	code, _ := h.get("/primary")
	return code == http.StatusOK
}

// onS3For is onS3 for a benchmark, at the latency of the manual's figures.
func onS3For(b *testing.B) *site {
	return hostedSite(b, s3test.Start(b), 30*time.Millisecond)
}

// settle waits until every host is healthy, and any standby is ready.
func (f *fleet) settle() {
	for _, h := range f.hosts {
		h.healthy()
	}
	if len(f.hosts) > 1 {
		f.ready()
	}
}
