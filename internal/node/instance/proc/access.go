package proc

import (
	"errors"
	"os"
	"runtime"
	"slices"
	"strconv"
	"sync/atomic"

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

// entry reads /proc/PID/name, as the supervised user if necessary.
func entry[T any](read func(string) (T, error), pid int, name string) (T, error) {
	path := "/proc/" + strconv.Itoa(pid) + "/" + name
	value, err := read(path)
	if err != nil {
		asOwner(func() { value, err = read(path) })
	}
	return value, err
}

// PIDs lists the visible processes.
func PIDs() (pids []int) {
	list := func() {
		entries, _ := os.ReadDir("/proc")
		for _, e := range entries {
			if pid, err := strconv.Atoi(e.Name()); err == nil {
				pids = append(pids, pid)
			}
		}
	}
	list()
	asOwner(list)
	slices.Sort(pids)
	return slices.Compact(pids)
}

// Hidden reports whether a process exists that /proc does not show.
func Hidden(pid int) bool {
	_, err := entry(os.ReadFile, pid, "stat")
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
