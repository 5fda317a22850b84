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
		runtime.LockOSThread() // never unlocked, so the thread exits with the goroutine
		if err := u.assume(); err != nil {
			done <- err
			return
		}
		done <- fn()
	}()
	return <-done
}

// assume gives the calling thread u's file permissions.
func (u osUser) assume() error {
	groups := append([]uint32{u.gid}, u.groups...)
	if _, _, no := unix.RawSyscall(unix.SYS_SETGROUPS, uintptr(len(groups)), uintptr(unsafe.Pointer(&groups[0])), 0); no != 0 {
		return fmt.Errorf("set groups of user %s: %w", u.name, no)
	}
	if err := unix.Setfsgid(int(u.gid)); err != nil {
		return err
	}
	if err := unix.Setfsuid(int(u.uid)); err != nil {
		return err
	}
	// setfsuid returns the previous ID even on failure, so check with a second call.
	if now, err := unix.SetfsuidRetUid(-1); err != nil || now != int(u.uid) {
		return fmt.Errorf("switch to the file permissions of %s: still user %d (%v)", u.name, now, err)
	}
	return nil
}
