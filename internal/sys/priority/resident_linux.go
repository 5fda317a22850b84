package priority

import (
	"context"
	"encoding/binary"
	"fmt"
	"os"
	"strings"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// When the page cache thrashes, the kernel also evicts the program's own code. Every step of the
// process then waits for the disk.

// mapping is a part of the program file in memory.
type mapping struct {
	from, to   uintptr
	protection uintptr
}

func programMappings() (all []mapping) {
	program, err := os.Readlink("/proc/self/exe")
	maps, _ := os.ReadFile("/proc/self/maps")
	for line := range strings.Lines(string(maps)) {
		m, mode := mapping{protection: unix.PROT_READ}, ""
		if _, scanErr := fmt.Sscanf(line, "%x-%x %s", &m.from, &m.to, &mode); err != nil || scanErr != nil || !strings.HasSuffix(line, " "+program+"\n") {
			continue
		}
		if strings.Contains(mode, "w") {
			m.protection |= unix.PROT_WRITE
		}
		if strings.Contains(mode, "x") {
			m.protection |= unix.PROT_EXEC
		}
		all = append(all, m)
	}
	return all
}

// lockRefused is set if LockProgram lacked the right.
var lockRefused atomic.Bool

// LockProgram keeps the pages of this program that are in use from being evicted.
// It needs CAP_IPC_LOCK, or an RLIMIT_MEMLOCK of the program's size.
func LockProgram() {
	const onFault = 1 // MLOCK_ONFAULT
	for _, m := range programMappings() {
		if m.protection&unix.PROT_WRITE == 0 { // what only the start has used need not stay
			_, _, _ = unix.Syscall(unix.SYS_MADVISE, m.from, m.to-m.from, unix.MADV_DONTNEED)
		}
		if _, _, errno := unix.Syscall(unix.SYS_MLOCK2, m.from, m.to-m.from, onFault); errno != 0 {
			lockRefused.Store(true)
		}
	}
}

// keepInUse stands in for a LockProgram that was refused. It looks less and less often, because
// most code has run after a few seconds.
func keepInUse(ctx context.Context) {
	for pause := time.Second; lockRefused.Load() && pause < time.Hour && wait.Sleep(ctx, pause); pause *= 2 {
		for _, m := range programMappings() {
			m.copyPresentPages()
		}
	}
}

// copyPresentPages gives the process private copies of the pages that it has used. Without swap, the
// kernel cannot evict those. It needs Linux 5.14, and no privileges.
func (m mapping) copyPresentPages() {
	const entrySize, present, fileBacked = 8, 1 << 63, 1 << 61 // see the kernel's pagemap.rst
	page := uintptr(os.Getpagesize())
	entries := make([]byte, (m.to-m.from)/page*entrySize)
	pagemap, err := os.Open("/proc/self/pagemap")
	if err != nil {
		return
	}
	defer pagemap.Close()
	if _, err := pagemap.ReadAt(entries, int64(m.from/page*entrySize)); err != nil {
		return
	}
	if _, _, errno := unix.Syscall(unix.SYS_MPROTECT, m.from, m.to-m.from, m.protection|unix.PROT_WRITE); errno != 0 {
		return
	}
	for at := m.from; at < m.to; at += page {
		if entry := binary.NativeEndian.Uint64(entries[(at-m.from)/page*entrySize:]); entry&present != 0 && entry&fileBacked != 0 {
			_, _, _ = unix.Syscall(unix.SYS_MADVISE, at, page, unix.MADV_POPULATE_WRITE)
		}
	}
	_, _, _ = unix.Syscall(unix.SYS_MPROTECT, m.from, m.to-m.from, m.protection)
}
