package testenv

import (
	"encoding/binary"
	"fmt"
	"os"
	"regexp"
	"strconv"

	"golang.org/x/sys/unix"
)

var sharedMemory = regexp.MustCompile(`(\d+) +(/SYSV|/dev/shm/PostgreSQL\.\d+)`)

// SharedMemory returns a function that removes the segments that a Postgres process has now.
// A killed Postgres leaves them behind, and the kernel allows only 4,096 by default.
func SharedMemory(pid int) (release func()) {
	maps, _ := os.ReadFile(fmt.Sprintf("/proc/%d/maps", pid))
	return func() {
		for _, m := range sharedMemory.FindAllStringSubmatch(string(maps), -1) {
			if id, _ := strconv.Atoi(m[1]); m[2] == "/SYSV" {
				_, _ = unix.SysvShmCtl(id, unix.IPC_RMID, nil)
			} else {
				removeDynamicSegment(m[2])
			}
		}
	}
}

// controlMagic begins the segment in which Postgres lists its dynamic segments.
const controlMagic = 0x9a503d32

// removeDynamicSegment also removes those that a control segment lists, because no process need have them mapped.
func removeDynamicSegment(path string) {
	data, _ := os.ReadFile(path)
	_ = os.Remove(path)
	if len(data) < 16 || binary.NativeEndian.Uint32(data) != controlMagic {
		return
	}
	// An entry begins with its segment's number. Its size differs between versions, but is a multiple of 8.
	for rest := data[16:]; len(rest) >= 8; rest = rest[8:] {
		if number := binary.NativeEndian.Uint32(rest); number != 0 {
			_ = os.Remove(fmt.Sprint("/dev/shm/PostgreSQL.", number))
		}
	}
}
