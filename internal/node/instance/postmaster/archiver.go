package postmaster

import (
	"os/user"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// serverEnv is the postmaster's environment. Backup tools live in /usr/local/bin and read
// credentials from the home directory.
func (pm *Postmaster) serverEnv() []string {
	env := pgenv.ToolEnv(pm.RunDir)
	if !pgconf.HasArchiver(pm.config.UserConfig().Settings) {
		return env
	}
	env = slices.DeleteFunc(env, func(v string) bool { return strings.HasPrefix(v, "PATH=") })
	if u, err := user.Lookup(pm.User.Name); err == nil {
		env = append(env, "HOME="+u.HomeDir, "USER="+u.Username)
	}
	return append(env, "PATH=/usr/local/bin:/usr/bin:/bin")
}

// archiverGrace is how long a finished shutdown waits for archive_command.
const archiverGrace = 500 * time.Millisecond

// BeginFastStop requests a fast shutdown that archive_command cannot block. The command
// may run for patience from now, or for archiverGrace after the shutdown if that is later.
func (pm *Postmaster) BeginFastStop(s *Server, patience time.Duration) error {
	go pm.releaseArchiver(s, time.Now().Add(patience)) // not waited for: its disk may hang
	return proc.Signal(s.Process, syscall.SIGINT)
}

// releaseArchiver ends a shutdown that waits only for the archiver. The shutdown checkpoint is
// written and sent by then, and the next primary archives the rest.
func (pm *Postmaster) releaseArchiver(s *Server, notBefore time.Time) {
	ctx, end := UntilExit(pm.Lifetime, s)
	defer end()
	for busy := time.Now(); wait.Sleep(ctx, 50*time.Millisecond); {
		children := proc.Children(pm.DataDir, s.PID)
		find := func(kind string) int {
			return slices.IndexFunc(children, func(p proc.Process) bool { return proc.IsAuxiliary(p.Title, kind) })
		}
		archiver := find("archiver")
		if archiver < 0 {
			continue
		}
		if control, err := wal.ReadControl(pm.DataDir); err != nil || control.State != wal.ShutDown || find("walsender") >= 0 {
			busy = time.Now()
		} else if time.Since(busy) > archiverGrace && time.Now().After(notBefore) {
			pm.Log.Warn("interrupting archive_command to finish the shutdown")
			_ = proc.Signal(s.Process, syscall.SIGQUIT)
			_ = syscall.Kill(-children[archiver].PID, syscall.SIGKILL) // it leads the command's process group
			return
		}
	}
}
