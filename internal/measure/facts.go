package measure

import (
	"bufio"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/moby/sys/mountinfo"
	"golang.org/x/sys/unix"
)

// NA stands for a fact that this machine does not tell.
const NA = "n/a"

// DiskFacts says what a number measured at path rests on. Its keys are always
// all there, with "n/a" for what the machine does not tell: filesystem,
// mount_point, mount_options, device, write_cache, fua, rotational, model,
// kernel, cpu.
func DiskFacts(path string) map[string]string {
	f := map[string]string{
		"filesystem": NA, "mount_point": NA, "mount_options": NA, "device": NA,
		"write_cache": NA, "fua": NA, "rotational": NA, "model": NA, "kernel": kernel(), "cpu": cpu(),
	}
	var st unix.Stat_t
	if unix.Stat(path, &st) != nil {
		return f
	}
	major, minor := DeviceNumber(st.Dev)
	if m, ok := findMount(major, minor, path); ok {
		f["filesystem"], f["mount_point"], f["device"] = m.fstype, m.point, m.source
		f["mount_options"] = m.options
		// btrfs, and others with several devices, give files a number that no
		// block device has: go by the mount's source.
		var src unix.Stat_t
		if major == 0 && strings.HasPrefix(m.source, "/dev/") && unix.Stat(m.source, &src) == nil {
			major, minor = DeviceNumber(src.Rdev)
		}
	}
	if major == 0 {
		return f
	}
	dev, err := filepath.EvalSymlinks(fmt.Sprintf("/sys/dev/block/%d:%d", major, minor))
	if err != nil {
		return f
	}
	if _, err := os.Stat(filepath.Join(dev, "queue")); err != nil {
		dev = filepath.Dir(dev) // a partition: the queue is the whole disk's
	}
	if f["device"] == NA || !strings.HasPrefix(f["device"], "/dev/") {
		f["device"] = "/dev/" + filepath.Base(dev)
	}
	for key, file := range map[string]string{
		"write_cache": "queue/write_cache", "fua": "queue/fua", "rotational": "queue/rotational", "model": "device/model",
	} {
		if v := readLine(filepath.Join(dev, file)); v != "" {
			f[key] = v
		}
	}
	return f
}

type mount struct{ point, fstype, source, options string }

// DeviceNumber splits the device of a stat result, whose type varies by platform.
func DeviceNumber[T int32 | uint32 | uint64](dev T) (major, minor uint32) {
	return unix.Major(uint64(dev)), unix.Minor(uint64(dev))
}

// findMount returns the mount of the given device that contains path.
func findMount(major, minor uint32, path string) (mount, bool) {
	abs, err := filepath.Abs(path)
	if err != nil {
		return mount{}, false
	}
	if real, err := filepath.EvalSymlinks(abs); err == nil {
		abs = real
	}
	mounts, err := mountinfo.GetMounts(nil)
	if err != nil {
		return mount{}, false
	}
	return mountOf(mounts, major, minor, abs)
}

// mountOf picks the longest mount point above abs. A later mount hides an earlier one.
func mountOf(mounts []*mountinfo.Info, major, minor uint32, abs string) (best mount, ok bool) {
	for _, m := range mounts {
		under := m.Mountpoint == "/" || strings.HasPrefix(abs+"/", m.Mountpoint+"/")
		if m.Major != int(major) || m.Minor != int(minor) || !under || len(m.Mountpoint) < len(best.point) {
			continue
		}
		best, ok = mount{point: m.Mountpoint, fstype: m.FSType, source: m.Source, options: m.Options}, true
		for o := range strings.SplitSeq(m.VFSOptions, ",") {
			if o != "" && !strings.Contains(","+best.options+",", ","+o+",") {
				best.options += "," + o
			}
		}
	}
	return best, ok
}

func kernel() string {
	var u unix.Utsname
	if unix.Uname(&u) != nil {
		return NA
	}
	return unix.ByteSliceToString(u.Sysname[:]) + " " + unix.ByteSliceToString(u.Release[:])
}

func cpu() string {
	file, err := os.Open("/proc/cpuinfo")
	if err != nil {
		return NA
	}
	defer file.Close()
	model, n := "", 0
	sc := bufio.NewScanner(file)
	sc.Buffer(nil, 1<<20)
	for sc.Scan() {
		key, val, _ := strings.Cut(sc.Text(), ":")
		switch strings.TrimSpace(key) {
		case "processor":
			n++
		case "model name":
			model = strings.TrimSpace(val)
		}
	}
	switch {
	case n == 0:
		return NA
	case model == "":
		return fmt.Sprintf("%d × unnamed", n)
	}
	return fmt.Sprintf("%d × %s", n, model)
}

func readLine(path string) string {
	data, err := os.ReadFile(path)
	if err != nil {
		return ""
	}
	line, _, _ := strings.Cut(string(data), "\n")
	return strings.TrimSpace(line)
}
