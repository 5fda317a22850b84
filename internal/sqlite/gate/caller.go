package gate

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"runtime"
	"slices"
	"strconv"

	"golang.org/x/sys/unix"
)

// caller is the thread whose write waits.
type caller struct {
	gate *Gate
	*notification
}

func (c caller) isVectored() bool { return c.call == unix.SYS_PWRITEV || c.call == unix.SYS_PWRITEV2 }
func (c caller) proc() string     { return "/proc/" + strconv.Itoa(int(c.thread)) }
func (c caller) descriptor() string {
	return c.proc() + "/fd/" + strconv.Itoa(int(int32(c.arguments[0])))
}

// IdentifyFile follows symbolic links. It asks for no times, which would make the file's next write update its inode.
func IdentifyFile(path string) (FileID, error) {
	var info unix.Statx_t
	err := unix.Statx(unix.AT_FDCWD, path, unix.AT_STATX_DONT_SYNC, unix.STATX_INO, &info)
	return FileID{unix.Mkdev(info.Dev_major, info.Dev_minor), info.Ino}, err
}

func (c caller) file() (id FileID, err error) {
	if c.architecture != nativeArchitecture {
		return id, fmt.Errorf("process %d is a 32-bit program: run a 64-bit build", c.thread)
	}
	err = c.inspect(func() (err error) {
		id, err = IdentifyFile(c.descriptor())
		return err
	})
	return id, err
}

func (c caller) path() (path string, err error) {
	err = c.inspect(func() (err error) {
		path, err = os.Readlink(c.descriptor())
		return err
	})
	return path, err
}

// open opens a file below proc for reading.
func (c caller) open(path string) (fd int, err error) {
	err = c.inspect(func() (err error) {
		fd, err = unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC|unix.O_NONBLOCK|unix.O_NOCTTY, 0)
		return err
	})
	return fd, err
}

// buffer is the kernel's iovec.
type buffer struct{ Address, Size uint64 }

// buffers returns where the write's data lies in the caller's memory, and its size.
func (c caller) buffers() (all []buffer, size int64, err error) {
	const maxBuffers, maxSize = 1024, 1 << 31 // the kernel refuses more, and writes no more
	all = []buffer{{c.arguments[1], c.arguments[2]}}
	if c.isVectored() {
		all = make([]buffer, min(c.arguments[2], maxBuffers))
		list, err := c.read(buffer{c.arguments[1], uint64(binary.Size(all))})
		if err != nil {
			return nil, 0, err
		}
		_, _ = binary.Decode(list, binary.NativeEndian, all) // it has their size
	}
	for _, b := range all {
		size += int64(min(b.Size, maxSize))
	}
	return all, size, nil
}

// read uses /proc, because container runtimes deny process_vm_readv.
func (c caller) read(buffers ...buffer) (data []byte, err error) {
	for _, b := range buffers {
		data = slices.Grow(data, int(b.Size))
		part := data[len(data):][:b.Size]
		data = data[:len(data)+len(part)]
		if memory, isOpen := c.gate.sieve.memories[c.thread]; isOpen && readFull(memory, part, int64(b.Address)) == nil {
			continue
		}
		memory, err := c.open(c.proc() + "/mem") // again, if the caller has executed another program
		if err != nil {
			return nil, err
		}
		c.gate.sieve.keepMemory(c.thread, memory)
		if err := c.inspect(func() error { return readFull(memory, part, int64(b.Address)) }); err != nil {
			return nil, err
		}
	}
	return data, nil
}

func readFull(fd int, data []byte, offset int64) error {
	n, err := unix.Pread(fd, data, offset)
	if err == nil && n < len(data) {
		return io.ErrUnexpectedEOF
	}
	return err
}

// inspect explains why look cannot see into the caller.
func (c caller) inspect(look func() error) error {
	err := look()
	if errors.Is(err, fs.ErrPermission) && os.Geteuid() == 0 {
		err = c.asOwner(look)
	}
	switch {
	case err == nil:
		return nil
	case !c.gate.waits(c.notification):
		return errWithdrawn
	}
	return fmt.Errorf("holdfast cannot look into process %d (%w): run holdfast and the application as one user, or give holdfast CAP_SYS_PTRACE", c.thread, err)
}

// asOwner lets root without CAP_SYS_PTRACE, as in a container, look into a process that another user has executed.
func (c caller) asOwner(look func() error) error {
	var owner unix.Stat_t
	if err := unix.Stat(c.proc(), &owner); err != nil {
		return err
	}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	group, _ := unix.SetfsgidRetGid(int(owner.Gid)) // look fails if these have no effect
	user, _ := unix.SetfsuidRetUid(int(owner.Uid))
	defer func() {
		_ = unix.Setfsuid(user)
		_ = unix.Setfsgid(group)
	}()
	return look()
}
