package measure

import (
	"fmt"
	"slices"
	"strings"
)

// Words of a verdict. There is none for "safe": that a flush is real can be
// disproved without a power cut, never proved.
const (
	Suspicious = "suspicious" // faster than a disk can be, or mounted so that a flush need not reach it
	Unproven   = "unproven"   // nothing speaks against it, and nothing proves it
	Memory     = "memory"     // tmpfs and the like: nothing outlives the machine
	Elsewhere  = "elsewhere"  // FUSE, network: another program or machine decides
	Nothing    = "nothing-measured"
)

// Verdict is what may be said of the disk's honesty.
type Verdict struct {
	Word string `json:"word"`
	Text string `json:"text"`
}

// suspectMs is 20 µs: about what the way through the kernel and over the bus
// and back takes alone, and below what flash without a protected cache can do.
const suspectMs = 0.020

// kind sorts a file system by who answers for a flush.
func kind(fstype string) string {
	base, _, _ := strings.Cut(fstype, ".")
	switch {
	case slices.Contains([]string{"tmpfs", "ramfs", "devtmpfs", "hugetlbfs"}, base):
		return Memory
	case slices.Contains([]string{"fuse", "fuseblk", "nfs", "nfs4", "cifs", "smb3", "9p", "virtiofs", "ceph", "lustre", "glusterfs", "afs", "vboxsf"}, base):
		return Elsewhere
	}
	return "disk"
}

func suspicion(r StepResult, facts map[string]string) string {
	if r.Latency == nil || r.P50Ms >= suspectMs || kind(facts["filesystem"]) != "disk" {
		return ""
	}
	return fmt.Sprintf("the median flush took only %.0f µs", 1000*max(r.P50Ms, 0.001))
}

// noBarrier says whether the file system was told not to flush the disk's cache, and the
// disk may have one: ext4 and older XFS know nobarrier, ext4 barrier=0 as well.
func noBarrier(facts map[string]string) bool {
	for _, o := range strings.Split(facts["mount_options"], ",") {
		if slices.Contains([]string{"nobarrier", "barrier=0", "barrier=none", "barrier=off"}, o) {
			return facts["write_cache"] != "write through"
		}
	}
	return false
}

func judge(steps []StepResult, facts map[string]string) Verdict {
	const cut = "Only a power cut test can prove that flushed data survives."
	fs := facts["filesystem"]
	var quick []string
	measured := 0
	for _, s := range steps {
		if s.Count > 0 {
			measured++
		}
		if s.Suspicious != "" {
			quick = append(quick, s.String())
		}
	}
	switch {
	case measured == 0:
		return Verdict{Nothing, "No step was measured. " + cut}
	case kind(fs) == Memory:
		return Verdict{Memory, fs + " is in memory: flushes do nothing, and all data is lost on power failure."}
	case fs == "fuse.holdfast":
		return Verdict{Elsewhere, "This is holdfast's simulated disk " + facts["device"] + ": latencies are configured and include FUSE overhead (about 0.1 ms). " +
			"Test its durability with holdfast simdisk cut."}
	case kind(fs) == Elsewhere && strings.HasPrefix(fs, "fuse"):
		return Verdict{Elsewhere, fs + " is a FUSE file system: durability depends on its daemon, and latencies include FUSE overhead. " + cut}
	case kind(fs) == Elsewhere:
		return Verdict{Elsewhere, fs + " is served by another host or the hypervisor, which determines durability. " + cut}
	case noBarrier(facts):
		return Verdict{Suspicious, "The file system is mounted without write barriers. Unless the disk cache has power-loss protection, a power failure can lose flushed data. " + cut}
	case len(quick) > 0:
		why := "the disk cache ignores flushes or has power-loss protection"
		if c := facts["write_cache"]; c != NA && c != "" {
			why += fmt.Sprintf(" (the kernel sees %q, fua %s)", c, facts["fua"])
		}
		return Verdict{Suspicious, fmt.Sprintf("%d of %d steps took under %.0f µs at the median (%s): %s. %s",
			len(quick), measured, 1000*suspectMs, strings.Join(quick[:min(3, len(quick))], ", "), why, cut)}
	}
	text := "Flush times are plausible for a real disk. " + cut
	if fs == "overlay" || fs == NA {
		text = "The underlying device is not visible (" + fs + "). " + text
	}
	return Verdict{Unproven, text}
}

// Compared sets the WAL flush beside a known disk.
type Compared struct {
	Name    string  `json:"name"`
	FlushMs float64 `json:"flush_ms"`
	Times   float64 `json:"times"` // ours over theirs
	Source  string  `json:"source"`
}

// Published is a figure of others' machines: never in one column with ours.
type Published struct {
	What, Figure, Source string
}

const cnpg = `"Postgres with CloudNativePG on Hetzner Cloud and Kubernetes" (2026), cpx32`

// compare holds the WAL flush against the simulator's named disks, whose flush
// latencies are those of the published measurements.
func compare(p50 float64) []Compared {
	known := []Compared{
		{Name: "local-nvme", FlushMs: 0.34, Source: "holdfast's simulated disk, after " + cnpg},
		{Name: "cloud-volume", FlushMs: 2.7, Source: "holdfast's simulated disk, after " + cnpg},
	}
	for i := range known {
		known[i].Times = p50 / known[i].FlushMs
	}
	return known
}

// PublishedFlushes are flush latencies that others measured, to be read beside
// a ladder.
func PublishedFlushes() []Published {
	const litestream = `"SQLite with Litestream on Hetzner Cloud" (2026), the same servers`
	return []Published{
		{"flush, local NVMe", "0.34-0.38 ms", cnpg + "; fio and pg_test_fsync"},
		{"flush, network volume", "about 2.7 ms", cnpg + "; fio and pg_test_fsync"},
		{"flush, DRBD with two replicas", "0.95 ms", cnpg + "; pg_test_fsync"},
		{"flush, local NVMe", "0.28 ms", litestream},
		{"SQLite commit (WAL, FULL), local NVMe", "0.33-0.38 ms", litestream},
		{"flush, network volume", "2.43 ms", litestream},
		{"WAL fsync wait under load, NVMe / gp3", "1.5 / 11 ms", `"Postgres Isn't Slow. Your Storage Is." (POSETTE 2026), m6id.4xlarge, 64 clients`},
	}
}
