package rolehook

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/config"
)

type fixture struct {
	*Runner
	t   *testing.T
	dir string
}

// start runs script as the hook, in a temporary directory and with its output in the file log.
func start(t *testing.T, timeout, script string, args ...string) fixture {
	t.Parallel()
	dir, log := t.TempDir(), slog.New(slog.DiscardHandler)
	command := append([]string{"/bin/sh", "-c", `cd "$0"; exec >>log; ` + script, dir}, args...)
	r := New(&config.Node{Cluster: "c", Node: "n", Hooks: config.Hooks{OnRoleChange: command, Timeout: timeout}}, alarm.NewBoard(log), log)
	var wg sync.WaitGroup
	wg.Go(func() { r.Run(t.Context()) })
	t.Cleanup(wg.Wait)
	return fixture{r, t, dir}
}

func (f fixture) output() string {
	text, _ := os.ReadFile(filepath.Join(f.dir, "log"))
	return strings.Join(strings.Fields(string(text)), " ")
}

func (f fixture) cause() string {
	_, cause, _ := strings.Cut(f.board.Active()["hook-failed"], ": ")
	return cause
}

func (f fixture) await(get func() string, want string) {
	f.t.Helper()
	for deadline := time.Now().Add(20 * time.Second); get() != want; time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			f.t.Fatalf("got %q, want %q", get(), want)
		}
	}
}

func (f fixture) release() {
	if err := os.WriteFile(filepath.Join(f.dir, "go"), nil, 0o600); err != nil {
		f.t.Fatal(err)
	}
}

func TestArgumentsStayText(t *testing.T) {
	const arg = "$HOLDFAST_ROLE; `echo x` *"
	f := start(t, "", `echo "$1" $HOLDFAST_CLUSTER $HOLDFAST_NODE $HOLDFAST_EPOCH`, arg)
	f.Observe(Primary, 7)
	f.await(f.output, arg+" c n 7")
}

func TestRunsInOrderAndSkipsOutdatedRoles(t *testing.T) {
	f := start(t, "", `echo $HOLDFAST_PREVIOUS_ROLE-$HOLDFAST_ROLE; until [ -e go ]; do sleep 0.02; done; echo end`)
	f.Observe(Replica, 1)
	f.await(f.output, "-replica")
	f.Observe(Primary, 2)
	f.Observe(Offline, 3)
	f.release()
	f.await(f.output, "-replica end replica-offline end")
}

func TestDemotionKillsThePrimaryHookAndItsChildren(t *testing.T) {
	f := start(t, "5m", `flock lock sh -c 'echo $HOLDFAST_ROLE; [ $HOLDFAST_ROLE != primary ] || sleep 60'`)
	f.Observe(Primary, 1)
	f.await(f.output, "primary")
	f.Observe(Offline, 2)
	f.await(f.output, "primary offline")
	if f.Failures() != 0 {
		t.Error("a cancelled hook counts as failed")
	}
}

func TestFailuresAlarmAndAreRetried(t *testing.T) {
	for _, c := range []struct{ timeout, script, cause string }{
		{"", "echo no route >&2; exit 3", "exit status 3: no route"},
		{"500ms", "sleep 60", "timed out after 500ms"},
	} {
		t.Run(c.cause, func(t *testing.T) {
			f := start(t, c.timeout, "[ -e go ] && exit; "+c.script)
			f.Observe(Primary, 1)
			f.await(f.cause, c.cause)
			f.release()
			f.await(f.cause, "")
			if f.Failures() == 0 {
				t.Error("the failure was not counted")
			}
		})
	}
}
