package proc

import (
	"errors"
	"os"
	"runtime"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// Without CAP_SYS_PTRACE, root cannot read the working directory or environment of another
// user's process, and under hidepid it cannot see the process at all. The kernel checks the
// caller's file system IDs, so a thread that borrows those of the owner can.

type identity struct{ uid, gid int }

// owner is nil if this process can read /proc by itself. Like capabilities, it is process-wide.
var owner atomic.Pointer[identity]

// Supervise prepares root to find and signal the processes of another user.
func Supervise(uid, gid uint32) error {
	if !capable(unix.CAP_KILL) {
		return errors.New("the agent runs as root without CAP_KILL and could not stop Postgres: grant that capability, or run the agent as the Postgres user")
	}
	if !capable(unix.CAP_SYS_PTRACE) {
		owner.Store(&identity{int(uid), int(gid)})
	}
	return nil
}

func capable(capability uint) bool {
	var sets [2]unix.CapUserData
	err := unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &sets[0])
	return err == nil && sets[capability/32].Effective>>(capability%32)&1 != 0
}

// asOwner runs fn with the file system IDs of the supervised user, if they are needed.
func asOwner(fn func()) {
	id := owner.Load()
	if id == nil {
		return
	}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	gid, _ := unix.SetfsgidRetGid(id.gid) // these calls report no errors
	uid, _ := unix.SetfsuidRetUid(id.uid)
	defer func() { _, _ = unix.Setfsuid(uid), unix.Setfsgid(gid) }()
	fn()
}

// inspect reads from /proc, as the supervised user if necessary.
func inspect[T any](read func() (T, error)) (T, error) {
	value, err := read()
	if err != nil {
		asOwner(func() { value, err = read() })
	}
	return value, err
}

// entry reads /proc/PID/name.
func entry[T any](read func(string) (T, error), pid int, name string) (T, error) {
	return inspect(func() (T, error) { return read("/proc/" + strconv.Itoa(pid) + "/" + name) })
}

var procFS = sync.OnceValue(func() procfs.FS {
	fs, _ := procfs.NewDefaultFS() // without /proc, every read fails
	return fs
})

// parsed reads a file of /proc/PID with one of procfs's parsers.
func parsed[T any](pid int, parse func(procfs.Proc) (T, error)) (T, error) {
	return inspect(func() (value T, err error) {
		p, err := procFS().Proc(pid)
		if err != nil {
			return value, err
		}
		return parse(p)
	})
}

// PIDs lists the visible processes.
func PIDs() (pids []int) {
	list := func() {
		all, _ := procFS().AllProcs()
		for _, p := range all {
			pids = append(pids, p.PID)
		}
	}
	list()
	asOwner(list)
	slices.Sort(pids)
	return slices.Compact(pids)
}

// Hidden reports whether a process exists that /proc does not show.
func Hidden(pid int) bool {
	_, err := parsed(pid, procfs.Proc.Stat)
	return err != nil && pid > 0 && !errors.Is(unix.Kill(pid, 0), unix.ESRCH)
}

// Unidentified reports whether a process exists that could be a Postgres on any data directory.
func Unidentified(pid int) bool {
	if _, name, ok := ReadStat(pid); !ok || !isPostgres(name) {
		return Hidden(pid)
	}
	_, err := entry(os.Readlink, pid, "cwd")
	return errors.Is(err, os.ErrPermission)
}
