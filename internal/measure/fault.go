package measure

import (
	"time"

	"golang.org/x/sys/unix"
)

// PageFault is what the first touch of a page of memory takes, at the least of a few
// tries. The start of a process, and so each new connection to Postgres, is made of
// hundreds of them: where a hypervisor keeps the tables of memory by software, they are
// most of its time.
func PageFault() (time.Duration, error) {
	const pages = 512
	size := unix.Getpagesize()
	best := time.Duration(0)
	for range 10 {
		m, err := unix.Mmap(-1, 0, pages*size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
		if err != nil {
			return 0, err
		}
		disableHugePages(m)
		began := time.Now()
		for at := 0; at < len(m); at += size {
			m[at] = 1
		}
		took := time.Since(began) / pages
		if err := unix.Munmap(m); err != nil {
			return 0, err
		}
		if best == 0 || took < best {
			best = took
		}
	}
	return best, nil
}
