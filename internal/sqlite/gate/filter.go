package gate

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"
)

// The sizes in SQLite's WAL format. A frame begins at walHeader + n × (frameHeader + page size).
const (
	walHeader   = 32
	frameHeader = 24
	minPage     = 512
	maxPage     = 65536
)

// Offsets of 32-bit words in the kernel's seccomp_data, on a little-endian machine.
const (
	callNumber   = 0
	architecture = 4
	countLow     = 32
	offsetLow    = 40
	offsetHigh   = 44
)

// The parts of a filter's instructions.
const (
	load, store, loadStored = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, unix.BPF_ST, unix.BPF_LD | unix.BPF_MEM
	compute, jump           = unix.BPF_ALU, unix.BPF_JMP
	copyToX                 = unix.BPF_MISC | unix.BPF_TAX

	next, allow, trap = 0, 254, 255 // the last two are labels, which finish resolves
)

// pwrite32 is the number of pwrite64 on both i386 and 32-bit ARM.
const pwrite32 = 181

var nativeArchitecture = map[string]uint32{"amd64": unix.AUDIT_ARCH_X86_64, "arm64": unix.AUDIT_ARCH_AARCH64}[runtime.GOARCH]

type instructions = []unix.SockFilter

// program returns a filter that traps each positioned write that may be a WAL frame's header, its page, or whole frames.
// It also traps a page at offset 0, which every commit with a rollback journal writes.
//
// It must trap no fsync, open or rename: a signal can interrupt a trapped call, and programs repeat only a write.
func program() instructions {
	isNative := instructions{{Code: load, K: architecture}, {Code: jump | unix.BPF_JEQ, K: nativeArchitecture, Jt: 1}}
	isCall := func(number uint32) instructions {
		return instructions{{Code: load, K: callNumber}, {Code: jump | unix.BPF_JEQ, K: number, Jf: 1}}
	}
	return slices.Concat(
		branch(isNative, foreignFilter()),
		branch(isCall(unix.SYS_PWRITE64), frameFilter(true)),
		branch(isCall(unix.SYS_PWRITEV), frameFilter(false)),
		branch(isCall(unix.SYS_PWRITEV2), frameFilter(false)),
		allowAll,
	)
}

// branch runs body, which must return, unless test skips one instruction.
func branch(test, body instructions) instructions {
	const always = jump | unix.BPF_JA
	return slices.Concat(test, instructions{{Code: always, K: 1}, {Code: always, K: uint32(len(body))}}, body)
}

// finish joins the parts, and resolves their labels to returns that it appends. A path without a label continues after those.
func finish(parts ...instructions) instructions {
	p := append(slices.Concat(parts...), instructions{
		{Code: jump | unix.BPF_JA, K: 2},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_USER_NOTIF},
	}...)
	labels := map[uint8]int{allow: len(p) - 2, trap: len(p) - 1}
	for i := range p {
		for _, target := range []*uint8{&p[i].Jt, &p[i].Jf} {
			if at, isLabel := labels[*target]; isLabel {
				*target = uint8(at - i - 1)
			}
		}
	}
	return p
}

var allowAll = instructions{{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW}}

// foreignFilter traps each page that a 32-bit program writes, because that passes its offset differently.
func foreignFilter() instructions {
	p := instructions{{Code: load, K: callNumber}, {Code: jump | unix.BPF_JEQ, K: pwrite32, Jf: allow}, {Code: load, K: countLow}}
	for page := uint32(minPage); page <= maxPage; page *= 2 {
		p = append(p, unix.SockFilter{Code: jump | unix.BPF_JEQ, K: page, Jt: trap})
	}
	return slices.Concat(finish(p), allowAll)
}

// frameFilter tests a write's offset for each page size. Only pwrite64 shows the filter its length.
func frameFilter(hasLength bool) instructions {
	const alignment = 8 // of every frame and every page
	p := finish(instructions{{Code: load, K: offsetLow}, {Code: jump | unix.BPF_JSET, K: alignment - 1, Jt: allow}})
	for page := uint32(minPage); page <= maxPage; page *= 2 {
		frame := frameHeader + page
		isPage, isFrames := instructions{{Code: jump | unix.BPF_JEQ, Jt: trap, Jf: trap}}, instructions{{Code: jump | unix.BPF_JEQ, Jt: trap, Jf: trap}}
		if hasLength {
			isPage = instructions{{Code: load, K: countLow}, {Code: jump | unix.BPF_JEQ, K: page, Jt: trap}}
			isFrames = slices.Concat(
				instructions{{Code: load, K: countLow}, {Code: jump | unix.BPF_JEQ, K: frameHeader, Jt: trap}},
				remainder(frame), instructions{{Code: jump | unix.BPF_JEQ, K: 0, Jt: trap}},
			)
		}
		isAt := func(offset uint32, then instructions) instructions {
			return append(instructions{{Code: loadStored, K: inFrameWord}, {Code: jump | unix.BPF_JEQ, K: offset, Jf: uint8(len(then))}}, then...)
		}
		isFirstPage := instructions{
			{Code: load, K: offsetHigh}, {Code: copyToX}, {Code: load, K: offsetLow}, {Code: compute | unix.BPF_OR | unix.BPF_X},
			{Code: jump | unix.BPF_JEQ, K: 0, Jf: uint8(len(isPage))},
		}
		p = append(p, finish(offsetInFrame(frame), isAt(walHeader, isFrames), isAt(walHeader+frameHeader, isPage), isFirstPage, isPage)...)
	}
	return append(p, allowAll...)
}

// The words of a filter's memory.
const scratchWord, inFrameWord = 0, 1

// offsetInFrame stores the write's offset modulo the size of a frame in inFrameWord. A filter computes in 32 bits,
// which is exact for offsets below 128 TB.
func offsetInFrame(frame uint32) instructions {
	return slices.Concat(
		instructions{{Code: load, K: offsetLow}}, remainder(frame),
		instructions{
			{Code: copyToX},
			{Code: load, K: offsetHigh},
			{Code: compute | unix.BPF_MUL, K: uint32(1 << 32 % uint64(frame))},
			{Code: compute | unix.BPF_ADD | unix.BPF_X},
		},
		remainder(frame), instructions{{Code: store, K: inFrameWord}},
	)
}

// remainder divides and multiplies, because a seccomp filter has no instruction for it.
func remainder(divisor uint32) instructions {
	return instructions{
		{Code: store, K: scratchWord},
		{Code: compute | unix.BPF_DIV, K: divisor},
		{Code: compute | unix.BPF_MUL, K: divisor},
		{Code: copyToX},
		{Code: loadStored, K: scratchWord},
		{Code: compute | unix.BPF_SUB | unix.BPF_X},
	}
}

// install puts the filter on the calling thread for good, and returns its listener.
func install() (*os.File, error) {
	filter := program()
	try := func(flags uintptr) (fd uintptr, err error) {
		flags |= unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_SPEC_ALLOW
		prog := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
		fd, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, flags, uintptr(unsafe.Pointer(&prog)))
		if errno != 0 {
			return 0, errno
		}
		return fd, nil
	}
	flags := uintptr(unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV)
	fd, err := try(flags)
	if errors.Is(err, unix.EINVAL) { // before Linux 5.19, a signal restarts a held write
		flags = 0
		fd, err = try(flags)
	}
	if errors.Is(err, unix.EACCES) { // only CAP_SYS_ADMIN may filter a program that can still gain privileges
		if err = unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err == nil {
			fd, err = try(flags)
		}
	}
	if err != nil {
		return nil, fmt.Errorf("the kernel or the container runtime refuses a seccomp listener: %w", err)
	}
	_ = unix.IoctlSetInt(int(fd), unix.SECCOMP_IOCTL_NOTIF_SET_FLAGS, unix.SECCOMP_USER_NOTIF_FD_SYNC_WAKE_UP) // only faster, since Linux 6.6
	return os.NewFile(fd, "commit gate"), nil
}
