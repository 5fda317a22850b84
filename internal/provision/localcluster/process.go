package localcluster

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/prometheus/procfs"
)

// PostmasterPID returns the pid of the Postgres on a data directory, or 0. The pid
// in a stale postmaster.pid may have been reused, so the process is checked too.
func PostmasterPID(dataDir string) int {
	b, _ := os.ReadFile(filepath.Join(dataDir, "postmaster.pid"))
	first, _, _ := strings.Cut(string(b), "\n")
	pid, err := strconv.Atoi(strings.TrimSpace(first))
	if err != nil || pid <= 1 {
		return 0
	}
	have, err := os.Stat(fmt.Sprintf("/proc/%d/cwd", pid))
	if errors.Is(err, os.ErrPermission) { // root without CAP_SYS_PTRACE
		if args, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)); bytes.Contains(args, []byte("\x00-D\x00"+dataDir+"\x00")) {
			return pid
		}
	}
	if want, wantErr := os.Stat(dataDir); err != nil || wantErr != nil || !os.SameFile(want, have) {
		return 0
	}
	return pid
}

// StopPostgres stops the Postgres on a data directory with an immediate shutdown.
// If clean is set, it tries a fast shutdown first.
func StopPostgres(dataDir string, clean bool) error {
	pid := PostmasterPID(dataDir)
	if pid == 0 {
		return nil
	}
	modes := []syscall.Signal{syscall.SIGINT, syscall.SIGQUIT}
	if !clean {
		modes = modes[1:]
	}
	for _, mode := range modes {
		if err := errors.Join(signal(pid, syscall.SIGCONT), signal(pid, mode)); err != nil {
			return err
		}
		for end := time.Now().Add(stopTimeout); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
			if PostmasterPID(dataDir) != pid {
				return nil
			}
		}
	}
	return fmt.Errorf("postmaster %d did not stop: %s was not removed", pid, dataDir)
}

// signal ignores a process that has already exited.
func signal(pid int, s syscall.Signal) error {
	if err := syscall.Kill(pid, s); err != nil && !errors.Is(err, syscall.ESRCH) {
		return fmt.Errorf("signal process %d: %w", pid, err)
	}
	return nil
}

// children scans /proc, because each Postgres backend has its own process group.
func children(parent int) (pids []int) {
	all, _ := procfs.AllProcs()
	for _, p := range all {
		if stat, err := p.Stat(); err == nil && stat.PPID == parent {
			pids = append(pids, p.PID)
		}
	}
	return pids
}
