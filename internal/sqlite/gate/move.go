package gate

import (
	"bytes"
	"os"
	"path/filepath"
	"runtime"
	"strconv"

	"golang.org/x/sys/unix"
)

// Move is a call that may put a file at a path: a rename, or an open as a program makes it to write a whole file.
// The paths are absolute, and have no link before their last element. One that cannot be read is empty.
type Move struct {
	From, To string // an open has only To
	Empties  bool   // the open truncates any file at To
}

// The numbers of two calls on amd64. arm64 has only their successors.
const plainOpen, plainRename = 2, 82

// The calls that may be a Move. For an open, the value is the argument that has its flags.
var (
	renameCalls = map[string][]uint32{
		"amd64": {plainRename, unix.SYS_RENAMEAT, unix.SYS_RENAMEAT2},
		"arm64": {unix.SYS_RENAMEAT, unix.SYS_RENAMEAT2},
	}[runtime.GOARCH]
	openCalls = map[string]map[uint32]uint32{
		"amd64": {plainOpen: 1, unix.SYS_OPENAT: 2},
		"arm64": {unix.SYS_OPENAT: 2},
	}[runtime.GOARCH]
)

// moveFilter is the part of the filter that traps them. It begins and ends with the call's number in the accumulator.
// An open counts if it truncates a file, or may create one only for writing. SQLite's own and a log's do neither.
func moveFilter() (p []unix.SockFilter) {
	for _, call := range renameCalls {
		p = append(p, unix.SockFilter{Code: jump | unix.BPF_JEQ, K: call, Jt: trap})
	}
	for call, flags := range openCalls {
		p = append(p, []unix.SockFilter{
			{Code: jump | unix.BPF_JEQ, K: call, Jf: 4},
			{Code: load, K: firstArgument + 8*flags},
			{Code: jump | unix.BPF_JSET, K: unix.O_CREAT | unix.O_TRUNC, Jf: allow},
			{Code: jump | unix.BPF_JSET, K: unix.O_APPEND, Jt: allow},
			{Code: jump | unix.BPF_JSET, K: unix.O_TRUNC | unix.O_WRONLY, Jt: trap, Jf: allow},
		}...)
	}
	return p
}

func (c caller) isMove() bool {
	return c.architecture == nativeArchitecture && c.call != unix.SYS_PWRITE64 && !c.isVectored()
}

func (c caller) move() *Move {
	a, m := c.arguments, new(Move)
	_ = c.inspect(func() error { // otherwise nobody learns of the move, and a database at its path counts as lost
		memory, err := os.Open(c.proc() + "/mem")
		if err != nil {
			return err
		}
		defer memory.Close()
		switch c.call {
		case plainOpen:
			m.To, m.Empties = c.pathAt(memory, unix.AT_FDCWD, a[0]), empties(a[1])
		case unix.SYS_OPENAT:
			m.To, m.Empties = c.pathAt(memory, int32(a[0]), a[1]), empties(a[2])
		case plainRename:
			m.From, m.To = c.pathAt(memory, unix.AT_FDCWD, a[0]), c.pathAt(memory, unix.AT_FDCWD, a[1])
		default:
			m.From, m.To = c.pathAt(memory, int32(a[0]), a[1]), c.pathAt(memory, int32(a[2]), a[3])
		}
		return nil
	})
	return m
}

func empties(flags uint64) bool { return flags&(unix.O_TRUNC|unix.O_EXCL) == unix.O_TRUNC }

func (c caller) pathAt(memory *os.File, dir int32, address uint64) string {
	text := make([]byte, unix.PathMax)
	n, _ := unix.Pread(int(memory.Fd()), text, int64(address)) // it stops at the end of a mapping
	name, _, ended := bytes.Cut(text[:max(n, 0)], []byte{0})
	if !ended {
		return ""
	}
	parent, base := filepath.Split(string(bytes.TrimRight(name, "/")))
	switch {
	case filepath.IsAbs(parent):
	case dir == unix.AT_FDCWD:
		parent = c.proc() + "/cwd/" + parent
	default:
		parent = c.proc() + "/fd/" + strconv.Itoa(int(dir)) + "/" + parent
	}
	parent, err := filepath.EvalSymlinks(parent)
	if err != nil {
		return ""
	}
	return filepath.Join(parent, base)
}
