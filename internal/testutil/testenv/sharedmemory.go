package testenv

import (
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
				_ = os.Remove(m[2])
			}
		}
	}
}
