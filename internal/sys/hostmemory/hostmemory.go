// Package hostmemory reads how much shared memory a Linux host can give to Postgres.
package hostmemory

import (
	"cmp"
	"fmt"
	"io/fs"
	"strconv"
	"strings"

	"github.com/holdfast-db/holdfast/internal/text/units"
)

// Memory is what a host can give to Postgres's shared memory, in bytes, once the running
// server has released its own.
type Memory struct {
	Limit       int64 // RAM and swap, or the container's limit; 0 if unknown
	HugePool    bool  // huge pages are configured
	hugeFree    int64
	strict      bool // vm.overcommit_memory is 2
	commitSpace int64
}

// Read reads /proc and /sys under root. postmaster is the running server's process ID or
// 0, and hugePageKB is 0 for the default size.
func Read(root fs.FS, postmaster int, hugePageKB int64) (h Memory) {
	read := func(path string) string {
		b, _ := fs.ReadFile(root, path)
		return string(b)
	}
	number := func(text string) int64 {
		n, _ := strconv.ParseInt(strings.TrimSuffix(strings.TrimSpace(text), " kB"), 10, 64)
		return n
	}
	kB := map[string]int64{}
	for line := range strings.Lines(read("proc/meminfo")) {
		name, value, _ := strings.Cut(line, ":")
		kB[name] = number(value)
	}
	h.Limit = (kB["MemTotal"] + kB["SwapTotal"]) << 10
	if container := number(read("sys/fs/cgroup/memory.max")); container > 0 {
		h.Limit = min(h.Limit, container+kB["SwapTotal"]<<10)
	}
	held, heldHuge := sharedMappings(read(fmt.Sprintf("proc/%d/maps", postmaster)))
	hugePageKB = cmp.Or(hugePageKB, kB["Hugepagesize"])
	pages := func(name string) int64 {
		return number(read(fmt.Sprintf("sys/kernel/mm/hugepages/hugepages-%dkB/%s_hugepages", hugePageKB, name)))
	}
	h.HugePool = pages("nr")+pages("nr_overcommit") > 0
	h.hugeFree = (pages("free")-pages("resv")+pages("nr_overcommit")-pages("surplus"))*hugePageKB<<10 + heldHuge
	h.strict = number(read("proc/sys/vm/overcommit_memory")) == 2
	h.commitSpace = (kB["CommitLimit"]-kB["Committed_AS"])<<10 + held
	return h
}

// sharedMappings adds up a process's anonymous shared memory in ordinary and in huge pages.
func sharedMappings(maps string) (ordinary, huge int64) {
	for line := range strings.Lines(maps) {
		var from, to uint64
		if _, err := fmt.Sscanf(line, "%x-%x", &from, &to); err != nil {
			continue
		}
		if strings.Contains(line, " /anon_hugepage") {
			huge += int64(to - from)
		} else if strings.Contains(line, " /dev/zero") || strings.Contains(line, " /SYSV") {
			ordinary += int64(to - from)
		}
	}
	return ordinary, huge
}

// Reserves reports whether a second server would take memory from a fixed pool.
func (h Memory) Reserves() bool { return h.HugePool || h.strict }

// Check says why need bytes of shared memory do not fit, or returns nil.
func (h Memory) Check(need int64, onlyHugePages bool) error {
	short := func(have int64, what, fix string) error {
		return fmt.Errorf("Postgres would not start: it needs %s of shared memory, and this host has %s %s: %s", //nolint:staticcheck // a name
			units.Bytes(need), units.Bytes(max(have, 0)), what, fix)
	}
	const lower = "lower shared_buffers, max_connections or max_locks_per_transaction"
	switch {
	case need == 0, h.HugePool && need <= h.hugeFree:
	case onlyHugePages:
		return short(h.hugeFree, "in huge pages", "raise vm.nr_hugepages or set huge_pages=try")
	case h.Limit > 0 && need > h.Limit:
		return short(h.Limit, "of memory", lower)
	case h.strict && need > h.commitSpace:
		return short(h.commitSpace, "left under vm.overcommit_memory=2", lower)
	}
	return nil
}
