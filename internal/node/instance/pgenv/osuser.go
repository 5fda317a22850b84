package pgenv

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

// User is the system user that Postgres and its tools run as.
type User struct {
	Name     string
	UID, GID uint32
	Groups   []uint32
	Switches bool // the agent is root, and Postgres must not be
}

// LookupUser returns the user that Postgres runs as. An empty name means the agent's own.
func LookupUser(name string) (User, error) {
	self := os.Geteuid()
	if name == "" {
		if self == 0 {
			return User{}, errors.New("the agent runs as root, but Postgres cannot: set postgres.user")
		}
		u, err := user.LookupId(strconv.Itoa(self))
		if err != nil {
			return User{}, err
		}
		name = u.Username
	}
	u, err := user.Lookup(name)
	if err != nil {
		return User{}, fmt.Errorf("system user for Postgres: %w", err)
	}
	uid, err1 := strconv.ParseUint(u.Uid, 10, 32)
	gid, err2 := strconv.ParseUint(u.Gid, 10, 32)
	if err := errors.Join(err1, err2); err != nil {
		return User{}, err
	}
	if uid == 0 {
		return User{}, fmt.Errorf("postgres.user %s has root's user ID: choose an unprivileged user", name)
	}
	if self != 0 && int(uid) != self {
		return User{}, fmt.Errorf("the agent runs as user %d and cannot start Postgres as %s: start it as root or as %s", self, name, name)
	}
	out := User{Name: name, UID: uint32(uid), GID: uint32(gid), Switches: self == 0}
	if out.Switches {
		if err := proc.Supervise(out.UID, out.GID); err != nil {
			return out, err
		}
	}
	ids, err := u.GroupIds()
	if err != nil {
		return out, nil //nolint:nilerr // use only the primary group
	}
	for _, s := range ids {
		if g, err := strconv.ParseUint(s, 10, 32); err == nil {
			out.Groups = append(out.Groups, uint32(g))
		}
	}
	return out, nil
}

// Credential returns nil when no user switch is needed.
func (u User) Credential() *syscall.Credential {
	if !u.Switches {
		return nil
	}
	return &syscall.Credential{Uid: u.UID, Gid: u.GID, Groups: u.Groups}
}

// As runs fn with u's file permissions when the agent is root. A database superuser controls
// that user's directories and could plant symbolic links there.
func (u User) As(fn func() error) error {
	if !u.Switches {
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
		if err = u.assume(append([]uint32{u.GID}, u.Groups...)); err == nil {
			err = fn()
		}
		// A thread that stays locked exits with the goroutine. That is safe, but replacing it costs
		// far more than most calls.
		if own.assume(own.Groups) == nil {
			runtime.UnlockOSThread()
		}
		done <- err
	}()
	return <-done
}

// threadUser returns the IDs with which the calling thread accesses files.
func threadUser() (User, error) {
	uid, _ := unix.SetfsuidRetUid(-1) // an invalid ID changes nothing
	gid, _ := unix.SetfsgidRetGid(-1)
	groups, err := unix.Getgroups()
	u := User{Name: "the agent", UID: uint32(uid), GID: uint32(gid)}
	for _, g := range groups {
		u.Groups = append(u.Groups, uint32(g))
	}
	return u, os.NewSyscallError("getgroups", err)
}

// assume gives the calling thread u's file permissions, with these supplementary groups.
func (u User) assume(groups []uint32) error {
	if _, _, no := unix.RawSyscall(unix.SYS_SETGROUPS, uintptr(len(groups)), uintptr(unsafe.Pointer(unsafe.SliceData(groups))), 0); no != 0 {
		return fmt.Errorf("set groups of user %s: %w", u.Name, no)
	}
	if err := errors.Join(unix.Setfsgid(int(u.GID)), unix.Setfsuid(int(u.UID))); err != nil {
		return err
	}
	// Both calls return the previous ID even on failure, so check with second ones.
	uid, _ := unix.SetfsuidRetUid(-1)
	gid, _ := unix.SetfsgidRetGid(-1)
	if uid != int(u.UID) || gid != int(u.GID) {
		return fmt.Errorf("switch to the file permissions of %s: still user %d and group %d", u.Name, uid, gid)
	}
	return nil
}
