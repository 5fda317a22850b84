package instance

import (
	"os/user"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// serverEnv is the postmaster's environment. Backup tools live in /usr/local/bin and read
// credentials from the home directory.
func (pm *postmaster) serverEnv() []string {
	env := toolEnv(pm.cfg.RunDir)
	if !hasArchiver(pm.config.userConfig().Settings) {
		return env
	}
	env = slices.DeleteFunc(env, func(v string) bool { return strings.HasPrefix(v, "PATH=") })
	if u, err := user.Lookup(pm.user.name); err == nil {
		env = append(env, "HOME="+u.HomeDir, "USER="+u.Username)
	}
	return append(env, "PATH=/usr/local/bin:/usr/bin:/bin")
}

// archiverGrace is how long a finished shutdown waits for archive_command.
const archiverGrace = 500 * time.Millisecond

// beginFastStop requests a fast shutdown that archive_command cannot block. The command
// may run for patience from now, or for archiverGrace after the shutdown if that is later.
func (pm *postmaster) beginFastStop(s *server, patience time.Duration) error {
	go pm.releaseArchiver(s, time.Now().Add(patience)) // not waited for: its disk may hang
	return proc.Signal(s.Process, syscall.SIGINT)
}

// releaseArchiver ends a shutdown that waits only for the archiver. The shutdown checkpoint is
// written and sent by then, and the next primary archives the rest.
func (pm *postmaster) releaseArchiver(s *server, notBefore time.Time) {
	ctx, end := untilExit(pm.ctx, s)
	defer end()
	for busy := time.Now(); wait.Sleep(ctx, 50*time.Millisecond); {
		children := proc.Children(pm.cfg.DataDir, s.PID)
		find := func(kind string) int {
			return slices.IndexFunc(children, func(p proc.Process) bool { return proc.IsAuxiliary(p.Title, kind) })
		}
		archiver := find("archiver")
		if archiver < 0 {
			continue
		}
		if control, err := wal.ReadControl(pm.cfg.DataDir); err != nil || control.State != wal.ShutDown || find("walsender") >= 0 {
			busy = time.Now()
		} else if time.Since(busy) > archiverGrace && time.Now().After(notBefore) {
			pm.log.Warn("interrupting archive_command to finish the shutdown")
			_ = proc.Signal(s.Process, syscall.SIGQUIT)
			_ = syscall.Kill(-children[archiver].PID, syscall.SIGKILL) // it leads the command's process group
			return
		}
	}
}
