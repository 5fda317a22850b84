package instance

import (
	"errors"
	"fmt"
	"os"
	"os/user"
	"runtime"
	"strconv"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
)

// osUser is the system user that Postgres and its tools run as.
type osUser struct {
	name     string
	uid, gid uint32
	groups   []uint32
	switches bool // the agent is root, and Postgres must not be
}

func lookupUser(name string) (osUser, error) {
	self := os.Geteuid()
	if name == "" {
		if self == 0 {
			return osUser{}, errors.New("the agent runs as root, but Postgres cannot: set postgres.user")
		}
		u, err := user.LookupId(strconv.Itoa(self))
		if err != nil {
			return osUser{}, err
		}
		name = u.Username
	}
	u, err := user.Lookup(name)
	if err != nil {
		return osUser{}, fmt.Errorf("system user for Postgres: %w", err)
	}
	uid, err1 := strconv.ParseUint(u.Uid, 10, 32)
	gid, err2 := strconv.ParseUint(u.Gid, 10, 32)
	if err := errors.Join(err1, err2); err != nil {
		return osUser{}, err
	}
	if uid == 0 {
		return osUser{}, fmt.Errorf("postgres.user %s has root's user ID: choose an unprivileged user", name)
	}
	if self != 0 && int(uid) != self {
		return osUser{}, fmt.Errorf("the agent runs as user %d and cannot start Postgres as %s: start it as root or as %s", self, name, name)
	}
	out := osUser{name: name, uid: uint32(uid), gid: uint32(gid), switches: self == 0}
	if out.switches {
		if err := proc.Supervise(out.uid, out.gid); err != nil {
			return out, err
		}
	}
	ids, err := u.GroupIds()
	if err != nil {
		return out, nil //nolint:nilerr // use only the primary group
	}
	for _, s := range ids {
		if g, err := strconv.ParseUint(s, 10, 32); err == nil {
			out.groups = append(out.groups, uint32(g))
		}
	}
	return out, nil
}

// credential returns nil when no user switch is needed.
func (u osUser) credential() *syscall.Credential {
	if !u.switches {
		return nil
	}
	return &syscall.Credential{Uid: u.uid, Gid: u.gid, Groups: u.groups}
}

// as runs fn with u's file permissions when the agent is root. A database superuser controls
// that user's directories and could plant symbolic links there.
func (u osUser) as(fn func() error) error {
	if !u.switches {
		return fn()
	}
	done := make(chan error, 1)
	go func() {
		runtime.LockOSThread()
		own, err := threadUser()
		if err != nil {
			done <- err
			return
		}
		if err = u.assume(append([]uint32{u.gid}, u.groups...)); err == nil {
			err = fn()
		}
		// A thread that stays locked exits with the goroutine. That is safe, but replacing it costs
		// far more than most calls.
		if own.assume(own.groups) == nil {
			runtime.UnlockOSThread()
		}
		done <- err
	}()
	return <-done
}

// threadUser returns the IDs with which the calling thread accesses files.
func threadUser() (osUser, error) {
	uid, _ := unix.SetfsuidRetUid(-1) // an invalid ID changes nothing
	gid, _ := unix.SetfsgidRetGid(-1)
	groups, err := unix.Getgroups()
	u := osUser{name: "the agent", uid: uint32(uid), gid: uint32(gid)}
	for _, g := range groups {
		u.groups = append(u.groups, uint32(g))
	}
	return u, os.NewSyscallError("getgroups", err)
}

// assume gives the calling thread u's file permissions, with these supplementary groups.
func (u osUser) assume(groups []uint32) error {
	if _, _, no := unix.RawSyscall(unix.SYS_SETGROUPS, uintptr(len(groups)), uintptr(unsafe.Pointer(unsafe.SliceData(groups))), 0); no != 0 {
		return fmt.Errorf("set groups of user %s: %w", u.name, no)
	}
	if err := errors.Join(unix.Setfsgid(int(u.gid)), unix.Setfsuid(int(u.uid))); err != nil {
		return err
	}
	// Both calls return the previous ID even on failure, so check with second ones.
	uid, _ := unix.SetfsuidRetUid(-1)
	gid, _ := unix.SetfsgidRetGid(-1)
	if uid != int(u.uid) || gid != int(u.gid) {
		return fmt.Errorf("switch to the file permissions of %s: still user %d and group %d", u.name, uid, gid)
	}
	return nil
}
