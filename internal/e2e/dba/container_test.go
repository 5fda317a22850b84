package dba

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func requireWrapper(t *testing.T, wrapper []string) {
	t.Helper()
	testenv.SkipUnlessLong(t)
	if out, err := exec.CommandContext(t.Context(), wrapper[0], append(slices.Clone(wrapper[1:]), "true")...).CombinedOutput(); err != nil || os.Geteuid() != 0 {
		t.Skipf("needs root, util-linux and iproute2: %v %s", err, out)
	}
}

// TestRestrictedProc runs agents as root with a container's view of /proc.
func TestRestrictedProc(t *testing.T) {
	testenv.SkipUnlessLong(t)
	noPtrace := []string{"setpriv", "--bounding-set=-sys_ptrace"}
	hidepid := append([]string{"unshare", "--mount", "sh", "-c", `mount -t proc -o hidepid=2,gid=64999 proc /proc && exec "$@"`, "sh"}, noPtrace...)
	for name, wrapper := range map[string][]string{"no CAP_SYS_PTRACE": noPtrace, "hidepid": hidepid} {
		t.Run(name, func(t *testing.T) {
			requireWrapper(t, wrapper)
			s := startScenario(t, clustertest.Options{})
			const started = "SELECT pg_postmaster_start_time()"
			for _, n := range s.Standbys() {
				before := n.Exec("app", started)
				n.StopAgent()
				n.Start(wrapper...)
				s.AwaitHealthy()
				if n.Exec("app", started) != before {
					t.Errorf("the agent of %s did not take over its running Postgres", n.Name)
				}
			}
			p := s.Standbys()[0]
			s.switchTo(p)
			p.SignalAgent(syscall.SIGKILL)
			s.Eventually("the guard to stop the deposed primary", func() error {
				if _, err := os.Stat(filepath.Join(p.StateDir(), "guard.note")); err != nil {
					return err
				}
				if p.Signal(0) > 0 {
					return errors.New("it is still running")
				}
				return nil
			})
			p.Start(wrapper...)
			s.AwaitHealthy()
			s.load.Verify()
		})
	}
}

// TestInvisiblePostgres starts an agent in a PID namespace that lacks its running server.
func TestInvisiblePostgres(t *testing.T) {
	testenv.SkipUnlessLong(t)
	wrapper := []string{"unshare", "--pid", "--kill-child", "--mount-proc", "--net", "sh", "-c", `ip link set lo up && exec "$@"`, "sh"}
	requireWrapper(t, wrapper)
	s := startScenario(t, clustertest.Options{Nodes: []string{"a"}})
	n := s.Primary()
	pidFile := filepath.Join(n.DataDir(), "postmaster.pid")
	before := s.read(pidFile)
	n.StopAgent()
	n.Start(wrapper...)
	s.Eventually("the agent to refuse", func() error {
		if !strings.Contains(s.read(n.LogFile()), "cannot inspect") {
			return errors.New("it has not")
		}
		return nil
	})
	if s.read(pidFile) != before {
		t.Error("postmaster.pid of a running server changed")
	}
}
