package diagnose

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/prometheus/procfs"

	"github.com/holdfast-db/holdfast/internal/measure"
)

// userHz is the kernel's unit of processor times in /proc, a constant of its
// interface on every architecture that Go runs on.
const userHz = 100

// machine reads what this machine says about a server whose processes are on
// it. Everything is read from files that any user may read, where it is there.
type machine struct {
	proc, sys   string    // "/proc", "/sys"; others in tests
	fs          procfs.FS // at proc
	postmaster  int
	backend     int // ours; 0 through a pooler
	data, wal   DeviceFacts
	dataStat    string // files of device counters; "" for what is no block device
	walStat     string
	same        *bool
	cpuStat     string // of the server's cgroup, version 2 or 1
	cpuLimit    *float64
	memoryLimit *float64
}

func newMachine(root string) *machine {
	m := &machine{proc: filepath.Join(root, "proc"), sys: filepath.Join(root, "sys")}
	m.fs, _ = procfs.NewFS(m.proc) // without /proc, every read fails
	return m
}

// findMachine is nil when the server's processes are not to be seen here: it
// is elsewhere, or in a container with process ids of its own.
func findMachine(addr net.Addr, id identity) *machine {
	if !local(addr) {
		return nil
	}
	m := newMachine("/")
	stat, ok := m.stat(id.pid)
	if !ok || !strings.HasPrefix(stat.Comm, "postgres") && !strings.HasPrefix(stat.Comm, "postmaster") {
		return nil
	}
	parent, ok := m.stat(stat.PPID)
	if !ok || !strings.HasPrefix(parent.Comm, "postgres") && !strings.HasPrefix(parent.Comm, "postmaster") {
		return nil
	}
	m.postmaster = stat.PPID
	if !id.pooler {
		m.backend = id.pid
	}
	m.findDevices(id.directory)
	m.findCgroup()
	return m
}

// local says whether an address is this machine's.
func local(addr net.Addr) bool {
	tcp, ok := addr.(*net.TCPAddr)
	if !ok {
		return addr != nil && addr.Network() == "unix"
	}
	if tcp.IP.IsLoopback() {
		return true
	}
	own, err := net.InterfaceAddrs()
	if err != nil {
		return false
	}
	for _, a := range own {
		if n, ok := a.(*net.IPNet); ok && n.IP.Equal(tcp.IP) {
			return true
		}
	}
	return false
}

func (m *machine) stat(pid int) (s procfs.ProcStat, ok bool) {
	p, err := m.fs.Proc(pid)
	if err == nil {
		s, err = p.Stat()
	}
	return s, err == nil
}

func (m *machine) findDevices(directory string) {
	if directory == "" {
		directory, _ = os.Readlink(filepath.Join(m.proc, strconv.Itoa(m.postmaster), "cwd"))
	}
	if directory == "" {
		return
	}
	// Through the postmaster's root, where its mounts are not ours.
	m.data, m.dataStat = m.device(directory)
	wal, err := filepath.EvalSymlinks(filepath.Join(directory, "pg_wal"))
	if err != nil {
		return
	}
	m.wal, m.walStat = m.device(wal)
	same := m.dataStat == m.walStat && m.data.Device == m.wal.Device && m.data.FileSystem == m.wal.FileSystem
	m.same = &same
}

func (m *machine) device(path string) (DeviceFacts, string) {
	facts := measure.DiskFacts(path)
	d := DeviceFacts{Path: path, Device: facts["device"], FileSystem: facts["filesystem"], Options: facts["mount_options"]}
	d.measureSpace()
	var st unix.Stat_t
	if unix.Stat(path, &st) != nil {
		return d, ""
	}
	major, minor := measure.DeviceNumber(st.Dev)
	var src unix.Stat_t
	if major == 0 && strings.HasPrefix(d.Device, "/dev/") && unix.Stat(d.Device, &src) == nil {
		major, minor = measure.DeviceNumber(src.Rdev)
	}
	file := fmt.Sprintf("%s/dev/block/%d:%d/stat", m.sys, major, minor)
	if _, err := os.Stat(file); major == 0 || err != nil {
		return d, ""
	}
	return d, file
}

func (d *DeviceFacts) measureSpace() {
	var fs unix.Statfs_t
	if unix.Statfs(d.Path, &fs) == nil {
		d.Size, d.Free = float64(fs.Blocks-fs.Bfree+fs.Bavail)*float64(fs.Bsize), float64(fs.Bavail)*float64(fs.Bsize)
	}
}

// deviceCounters reads a device's stat file (the kernel's
// Documentation/block/stat.rst); nil where there is none.
func deviceCounters(file string, at time.Duration) *DeviceCounters {
	if file == "" {
		return nil
	}
	data, err := os.ReadFile(file)
	if err != nil {
		return nil
	}
	return parseDevice(string(data), at)
}

func parseDevice(text string, at time.Duration) *DeviceCounters {
	f := strings.Fields(text)
	if len(f) < 11 {
		return nil
	}
	num := func(i int) float64 {
		if i >= len(f) {
			return 0
		}
		v, _ := strconv.ParseFloat(f[i], 64)
		return v
	}
	const sector = 512
	return &DeviceCounters{
		At: at, Reads: num(0), ReadMs: num(3), Writes: num(4), WriteMs: num(7), Bytes: sector * (num(2) + num(6)),
		BusyMs: num(9), QueueMs: num(10), Flushes: num(15), FlushMs: num(16),
	}
}

// findCgroup looks up the limits of the server's control group.
func (m *machine) findCgroup() {
	p, err := m.fs.Proc(m.postmaster)
	if err != nil {
		return
	}
	groups, _ := p.Cgroups() // the limits stay unknown
	for _, g := range groups {
		switch {
		case len(g.Controllers) == 0:
			m.cgroup2(g.Path)
		case slices.Contains(g.Controllers, "cpu"):
			dir := m.cgroupDir("cpu", g.Path)
			m.cpuStat = filepath.Join(dir, "cpu.stat")
			if quota, period := readNum(dir, "cpu.cfs_quota_us"), readNum(dir, "cpu.cfs_period_us"); quota > 0 && period > 0 {
				limit := quota / period
				m.cpuLimit = &limit
			}
		case slices.Contains(g.Controllers, "memory"):
			if v := readNum(m.cgroupDir("memory", g.Path), "memory.limit_in_bytes"); v > 0 && v < 1<<60 {
				m.memoryLimit = &v
			}
		}
	}
}

// cgroupDir allows for a control group namespace, in which the root is what is mounted.
func (m *machine) cgroupDir(controller, path string) string {
	dir := filepath.Join(m.sys, "fs/cgroup", controller, path)
	if _, err := os.Stat(dir); err != nil {
		dir = filepath.Join(m.sys, "fs/cgroup", controller)
	}
	return dir
}

func (m *machine) cgroup2(path string) {
	dir := filepath.Join(m.sys, "fs/cgroup", path)
	if _, err := os.Stat(filepath.Join(dir, "cpu.stat")); err != nil {
		return // version 1, or a hierarchy without controllers beside it
	}
	m.cpuStat = filepath.Join(dir, "cpu.stat")
	if data, err := os.ReadFile(filepath.Join(dir, "cpu.max")); err == nil {
		f := strings.Fields(string(data))
		if len(f) == 2 && f[0] != "max" {
			quota, _ := strconv.ParseFloat(f[0], 64)
			period, _ := strconv.ParseFloat(f[1], 64)
			if quota > 0 && period > 0 {
				limit := quota / period
				m.cpuLimit = &limit
			}
		}
	}
	if v := readNum(dir, "memory.max"); v > 0 {
		m.memoryLimit = &v
	}
}

func readNum(dir, file string) float64 {
	data, err := os.ReadFile(filepath.Join(dir, file))
	if err != nil {
		return 0
	}
	v, _ := strconv.ParseFloat(strings.TrimSpace(string(data)), 64)
	return v
}

// counters reads everything that is a sum since boot.
func (m *machine) counters(at time.Duration) HostCounters {
	c := m.hostCounters(at)
	c.RunQueue, c.Others = map[int]RunQueue{}, map[int]Process{}
	c.Server, c.ServerKernel = m.serverCPU(c.RunQueue, c.Others)
	return c
}

// hostCounters leaves out the server's share, which takes a read for each process.
func (m *machine) hostCounters(at time.Duration) HostCounters {
	c := HostCounters{At: at, Data: deviceCounters(m.dataStat, at), WAL: deviceCounters(m.walStat, at)}
	if stat, err := m.fs.Stat(); err == nil {
		c.setCPU(stat)
	}
	for name, to := range map[string]**float64{"cpu": &c.PSICPU, "io": &c.PSIIO, "memory": &c.PSIMemory} {
		if psi, err := m.fs.PSIStatsForResource(name); err == nil && psi.Some != nil {
			*to = new(float64(psi.Some.Total) / 1e6)
		}
	}
	if data, err := os.ReadFile(m.cpuStat); m.cpuStat != "" && err == nil {
		c.Throttled = parseThrottled(string(data))
	}
	return c
}

func (c *HostCounters) setCPU(stat procfs.Stat) {
	cpu := stat.CPUTotal
	kernel := cpu.System + cpu.IRQ + cpu.SoftIRQ
	busy := cpu.User + cpu.Nice + kernel
	c.Busy, c.Kernel, c.IOWait, c.Steal = &busy, &kernel, &cpu.Iowait, &cpu.Steal
	c.All, c.Switches = new(busy+cpu.Idle+cpu.Iowait+cpu.Steal), new(float64(stat.ContextSwitches))
}

// parseThrottled is the time that a group's processes were held back, in
// seconds; version 2 counts microseconds, version 1 nanoseconds.
func parseThrottled(text string) *float64 {
	for line := range strings.Lines(text) {
		name, val, _ := strings.Cut(strings.TrimSpace(line), " ")
		unit := map[string]float64{"throttled_usec": 1e6, "throttled_time": 1e9}[name]
		if v, err := strconv.ParseFloat(val, 64); unit > 0 && err == nil {
			v /= unit
			return &v
		}
	}
	return nil
}

// serverCPU adds up the postmaster, its living children, and those that it
// has buried, which the kernel adds to the postmaster's own account.
// It also records the run queue counters of the living children in queues, and all other processes in others.
func (m *machine) serverCPU(queues map[int]RunQueue, others map[int]Process) (seconds, inKernel *float64) {
	if _, ok := m.stat(m.postmaster); !ok {
		return nil, nil
	}
	all, err := m.fs.AllProcs()
	if err != nil {
		return nil, nil
	}
	var user, kernel float64
	for _, p := range all {
		s, err := p.Stat()
		if err != nil {
			continue
		}
		if s.PID != m.postmaster && s.PPID != m.postmaster {
			others[s.PID] = Process{s.Comm, s.CPUTime()}
			continue
		}
		user += float64(s.UTime) + float64(s.CUTime)
		kernel += float64(s.STime) + float64(s.CSTime)
		if q, err := p.Schedstat(); err == nil && s.PID != m.postmaster {
			queues[p.PID] = RunQueue{WaitNs: int64(q.WaitingNanoseconds), Runs: int64(q.RunTimeslices)}
		}
	}
	return new((user + kernel) / userHz), new(kernel / userHz)
}

// evidence is what does not change while sampling.
func (m *machine) evidence() *HostEvidence {
	h := &HostEvidence{Cores: runtime.NumCPU(), Data: m.data, WAL: m.wal, SameDevice: m.same, CPULimit: m.cpuLimit, MemoryLimit: m.memoryLimit}
	if data, err := os.ReadFile(filepath.Join(m.sys, "devices/system/clocksource/clocksource0/current_clocksource")); err == nil {
		h.Clock = strings.TrimSpace(string(data))
	}
	return h
}

// ownCPU is the processor time that sampling has taken: of our backend, and of
// this program. ok is false where the backend's cannot be read.
func (m *machine) ownCPU() (d time.Duration, ok bool) {
	if m == nil || m.backend == 0 {
		return 0, false
	}
	p, err := m.fs.Proc(m.backend)
	if err != nil {
		return 0, false
	}
	backend, err := p.Schedstat()
	if err != nil {
		return 0, false
	}
	var ru unix.Rusage
	if err := unix.Getrusage(unix.RUSAGE_SELF, &ru); err != nil {
		return 0, false
	}
	return time.Duration(backend.RunningNanoseconds) + time.Duration(ru.Utime.Nano()) + time.Duration(ru.Stime.Nano()), true
}
