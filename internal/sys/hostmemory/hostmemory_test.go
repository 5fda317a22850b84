package hostmemory

import (
	"strings"
	"testing"
	"testing/fstest"
)

func TestHostMemory(t *testing.T) {
	const pool = "sys/kernel/mm/hugepages/hugepages-2048kB/"
	hugePages := map[string]string{pool + "nr_hugepages": "1024\n", pool + "free_hugepages": "900\n", pool + "resv_hugepages": "388\n",
		"proc/7/maps": "7f0000000000-7f0040000000 rw-s 00000000 00:0f 1 /anon_hugepage (deleted)\n"}
	strict := map[string]string{"proc/sys/vm/overcommit_memory": "2\n",
		"proc/7/maps": "7f0000000000-7f0040000000 rw-s 00000000 00:01 1 /dev/zero (deleted)\n"}
	for _, c := range []struct {
		files map[string]string
		need  int64
		huge  bool
		want  string
	}{
		{nil, 7 << 30, false, ""},
		{nil, 9 << 30, false, "needs 9 GB of shared memory, and this host has 8 GB of memory"},
		{nil, 1 << 30, true, "has 0 B in huge pages"},
		{map[string]string{"sys/fs/cgroup/memory.max": "max\n"}, 7 << 30, false, ""},
		{map[string]string{"sys/fs/cgroup/memory.max": "1073741824\n"}, 2 << 30, false, "has 1 GB of memory"},
		{hugePages, 2 << 30, true, ""}, // half of it is the running server's
		{hugePages, 3 << 30, true, "has 2 GB in huge pages"},
		{hugePages, 3 << 30, false, ""},
		{strict, 2 << 30, false, ""},
		{strict, 3 << 30, false, "has 2 GB left"},
	} {
		root := fstest.MapFS{"proc/meminfo": {Data: []byte("MemTotal: 8388608 kB\nCommitLimit: 4194304 kB\nCommitted_AS: 3145728 kB\nHugepagesize: 2048 kB\n")}}
		for name, text := range c.files {
			root[name] = &fstest.MapFile{Data: []byte(text)}
		}
		got := ""
		if err := Read(root, 7, 0).Check(c.need, c.huge); err != nil {
			got = err.Error()
		}
		if !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%d bytes with %v: got %q, want %q", c.need, c.files, got, c.want)
		}
	}
}

func FuzzHostMemory(f *testing.F) {
	f.Add("MemTotal: 1 kB\n", "0-1000 rw-s 0 0:0 1 /dev/zero\n")
	f.Fuzz(func(t *testing.T, meminfo, maps string) {
		h := Read(fstest.MapFS{"proc/meminfo": {Data: []byte(meminfo)}, "proc/1/maps": {Data: []byte(maps)}}, 1, 0)
		if err := h.Check(0, true); err != nil {
			t.Errorf("an unknown size is refused: %v", err)
		}
	})
}
