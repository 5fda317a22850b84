package sqlite

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// giteaSettings are its defaults, apart from the address and from what would reach the network.
const giteaSettings = `
[server]
HTTP_ADDR = 127.0.0.1
HTTP_PORT = %d
APP_DATA_PATH = %s
DISABLE_SSH = true
OFFLINE_MODE = true
[database]
DB_TYPE = sqlite3
PATH = %[2]s/gitea.db
[security]
INSTALL_LOCK = true
PASSWORD_HASH_ALGO = pbkdf2_v1
[log]
LEVEL = Error
[cron.update_checker]
ENABLED = false
`

const giteaLogin = "alice:test-password"

// forge is a fleet that runs Gitea, and a clone of its repository.
type forge struct {
	*fleet
	gitea, clone string
	ports        map[string]int // by the directory of the data
}

// commandFor returns the start of a command line for the Gitea whose data is the host's directory.
func (g *forge) commandFor(h *host) string {
	data := filepath.Dir(h.db)
	home := filepath.Dir(data)
	if g.ports[data] == 0 {
		g.ports[data] = testenv.Port(g)
		g.check(os.WriteFile(home+"/app.ini", fmt.Appendf(nil, giteaSettings, g.ports[data], data), 0o600))
		g.giveAway(filepath.Dir(home))
	}
	return fmt.Sprintf("env HOME='%s' USER=nobody PATH='%s' '%s' -w '%[1]s' -c '%[1]s/app.ini'", home, os.Getenv("PATH"), g.gitea)
}

func (g *forge) urlOf(h *host) string {
	return fmt.Sprintf("http://%s@127.0.0.1:%d", giteaLogin, g.ports[filepath.Dir(h.db)])
}

func (g *forge) shell(ctx context.Context, command string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "/bin/sh", "-ec", command)
	cmd.SysProcAttr, cmd.Dir, cmd.WaitDelay = &syscall.SysProcAttr{Credential: g.user}, g.clone, time.Second
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + g.clone, "GIT_TERMINAL_PROMPT=0"}
	return cmd
}

func (g *forge) run(ctx context.Context, command string) error {
	if out, err := g.shell(ctx, command).CombinedOutput(); err != nil {
		return fmt.Errorf("%w: %s", err, out)
	}
	return nil
}

func (g *forge) push(ctx context.Context, url string) error {
	return g.run(ctx, fmt.Sprintf("echo %s >file; git add file; git commit -qm change; git push -q %s/alice/shop.git HEAD:refs/heads/main", rand.Text(), url))
}

func post(ctx context.Context, url, body string) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, strings.NewReader(body))
	if err != nil {
		return err
	}
	request.Header.Set("Content-Type", "application/json")
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer func() { _ = response.Body.Close() }()
	if response.StatusCode != http.StatusCreated {
		return errors.New(response.Status)
	}
	return nil
}

func openIssue(ctx context.Context, url string) error {
	return post(ctx, url+"/api/v1/repos/alice/shop/issues", fmt.Sprintf(`{"title": "%s", "body": "%s"}`, rand.Text(), rand.Text()))
}

// works requires that the host's Gitea starts, takes the first push, and has a sound repository.
func (g *forge) works(h *host) {
	g.Helper()
	g.await("Gitea", func() bool { return openIssue(g.Context(), g.urlOf(h)) == nil })
	g.check(g.push(g.Context(), g.urlOf(h)))
	g.check(g.run(g.Context(), fmt.Sprintf("git -C '%s' fsck --no-dangling", h.beside("gitea-repositories/alice/shop.git").db)))
}

// load pushes and opens issues until stop. It returns once both have succeeded a few times.
func (g *forge) load(h *host) (stop func()) {
	var pushes, issues atomic.Int32
	url := g.urlOf(h)
	repeat := func(do func(context.Context, string) error, count *atomic.Int32) (stop func()) {
		return routine.Background(g.Context(), func(ctx context.Context) {
			for wait.Sleep(ctx, 20*time.Millisecond) {
				if do(g.Context(), url) == nil { // an interruption would leave a lock in the clone
					count.Add(1)
				}
			}
		})
	}
	stopPushes, stopIssues := repeat(g.push, &pushes), repeat(openIssue, &issues)
	g.await("pushes and issues", func() bool { return pushes.Load() > 2 && issues.Load() > 10 })
	return func() {
		stopPushes()
		stopIssues()
	}
}

// Gitea keeps a search index and a queue open, and git replaces files through locks.
func TestGiteaOutlivesFailoversAndRestores(t *testing.T) {
	testenv.SkipUnlessLong(t)
	const rounds = 20
	g := &forge{gitea: testenv.Program(t, "gitea"), clone: t.TempDir(), ports: map[string]int{}}
	g.fleet = onS3(t, s3test.Start).fleet("gitea.db", "unused.db").asNobody(t)
	g.command = func(h *host) string { return "exec " + g.commandFor(h) + " web" }
	g.giveAway(g.clone)
	a := g.add()
	user, password, _ := strings.Cut(giteaLogin, ":")
	g.check(g.run(t.Context(), fmt.Sprintf(`%s migrate; %[1]s admin user create --username %s --password %s --email alice@example.com --must-change-password=false
		git init -q; git config user.name Alice; git config user.email alice@example.com`, g.commandFor(a), user, password)))
	g.launch(a).healthy()
	g.await("a repository", func() bool { return post(t.Context(), g.urlOf(a)+"/api/v1/user/repos", `{"name": "shop"}`) == nil })
	g.launch(g.add())
	for round := range rounds {
		g.ready()
		old := g.primary(nil)
		stop := g.load(old)
		time.Sleep(time.Duration(round) * 70 * time.Millisecond)
		restored := g.restoredDirectory()
		powerOn := g.powerCut(old)
		stop()
		g.works(g.primary(old))
		powerOn()

		ctx, end := context.WithCancel(t.Context())
		server := g.shell(ctx, "exec "+g.commandFor(restored)+" web")
		server.Stderr, server.Stdout = t.Output(), t.Output()
		g.check(server.Start())
		g.works(restored)
		end()
		_ = server.Wait() // it was killed
	}
	for _, h := range g.hosts {
		if strings.Contains(h.output(), "the application exited") {
			t.Error("Gitea has failed to start")
		}
	}
}
