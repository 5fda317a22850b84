package instance

import (
	"errors"
	"os"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/postgres/wal"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// hasArchiver reports whether the user's settings archive WAL. A command or a library turns
// archive_mode on, unless it is set to off.
func hasArchiver(settings map[string]string) bool {
	mode := canonicalBool(settings["archive_mode"])
	return mode == "on" || mode != "off" && (settings["archive_command"] != "" || settings["archive_library"] != "")
}

// HasArchiveCommand reports whether the user has configured an archiver.
func (cf *pgConfig) HasArchiveCommand() bool { return hasArchiver(cf.userConfig().Settings) }

// archiverText returns the lines of holdfast.conf that override archive_mode = off.
func archiverText(settings map[string]string) (text string) {
	if hasArchiver(settings) {
		text = "archive_mode = 'on'\n"
	}
	if command := settings["archive_command"]; command != "" {
		text += "archive_command = " + quoteValue(wrapArchiveCommand(command)) + "\n"
	}
	return text
}

// refusesDuplicates matches the start of the example in PostgreSQL's manual.
var refusesDuplicates = regexp.MustCompile(`^\s*(?:test|\[) +! +-[fe] +("[^"]*"|'[^']*'|[^\s"'\\]+) +(?:\] *)?&&`)

// wrapArchiveCommand closes the server's lock, which an asynchronous archiver would keep. It
// also makes the manual's example accept a file that the previous primary already archived.
func wrapArchiveCommand(command string) string {
	if m := refusesDuplicates.FindStringSubmatch(command); m != nil {
		command = strings.ReplaceAll("if test -s DEST; then case %f in *.history) exit 0;; esac; gzip -cdf <DEST | cmp - %p; exit; fi; ", "DEST", m[1]) + command
	}
	return "exec 3>&-; " + command
}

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

// QueueForArchiver marks a file in pg_wal as ready for archive_command. It returns
// fs.ErrNotExist if the file is gone.
func (wf *walFiles) QueueForArchiver(name string) error {
	dir := filepath.Join(wf.cfg.DataDir, "pg_wal")
	status := filepath.Join(dir, "archive_status", name)
	return wf.user.as(func() error {
		if _, err := os.Stat(filepath.Join(dir, name)); err != nil {
			return err
		}
		if err := os.Rename(status+".done", status+".ready"); !errors.Is(err, os.ErrNotExist) {
			return err
		}
		return os.WriteFile(status+".ready", nil, 0o600)
	})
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
