package priority

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// Raise gives this process as much precedence as it may have. Only the first call has an effect.
func Raise(n Neighbours) Levels {
	if l, raised := Current(); raised {
		return l
	}
	self := os.Getpid()
	l := Levels{Initial: Of(self)}
	nice := max(l.Initial.Nice-raiseBy, minNice)
	Renice(nice)
	if l.Initial.OOMScore > protected {
		_ = writeProc(self, "oom_score_adj", protected)
	}
	if enabled, _ := os.ReadFile("/proc/sys/kernel/sched_autogroup_enabled"); string(enabled) == "1\n" {
		session, _ := unix.Getsid(0) // another's session has other programs in it
		l.GroupNotRaised = session != self || nice >= 0 || writeProc(self, "autogroup", nice) != nil
	}
	LockProgram()
	l.Own = Of(self)
	l.Supervised = supervised(l.Initial, l.Own, n)
	current.Store(&l)
	return l
}

// Precede is Raise for a process that needs its share of the CPU only until it calls end. Its programs
// keep their nice value even if the kernel refuses, since any job beside them would otherwise starve them.
func Precede() (end func()) {
	l := Raise(Shared)
	l.Supervised.Nice = l.Initial.Nice
	current.Store(&l)
	Renice(l.Own.Nice)
	ctx, cancel := context.WithCancel(context.Background())
	go keepInUse(ctx)
	return func() {
		cancel()
		Renice(l.Initial.Nice)
	}
}

// Ordinary runs long work of this goroutine at the priority that the process had before Raise.
// The Go runtime may wait for that thread, so it suits only a process whose deadlines are seconds.
func Ordinary(work func()) {
	if l, raised := Current(); raised {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		thread := unix.Gettid()
		before := Of(thread).Nice
		_ = unix.Setpriority(unix.PRIO_PROCESS, thread, l.Initial.Nice)
		defer func() { _ = unix.Setpriority(unix.PRIO_PROCESS, thread, before) }()
	}
	work()
}

// Lend gives a supervised process group the nice value of this process, or takes it back.
// Without privileges it does nothing.
func Lend(group int, on bool) {
	if l, raised := Current(); raised && group > 0 {
		to := l.Supervised
		if on {
			to = l.Own
		}
		_ = unix.Setpriority(unix.PRIO_PGRP, group, to.Nice)
	}
}

// Of returns the level of a process.
func Of(pid int) (l Level) {
	if inverted, err := unix.Getpriority(unix.PRIO_PROCESS, pid); err == nil {
		l.Nice = 20 - inverted // the system call avoids negative results
	}
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/oom_score_adj", pid))
	l.OOMScore, _ = strconv.Atoi(strings.TrimSpace(string(text)))
	return l
}

// Renice sets the nice value of this process.
func Renice(nice int) {
	eachThread(func(tid int) { _ = unix.Setpriority(unix.PRIO_PROCESS, tid, nice) })
}

// WakePromptly asks for short time slices, which Linux 6.12 and later schedule sooner. It needs no
// privileges, and suits a process that uses almost no CPU time.
func WakePromptly() {
	const shortest = 100 * time.Microsecond
	eachThread(func(tid int) {
		if attr, err := unix.SchedGetAttr(tid, 0); err == nil {
			attr.Runtime = uint64(shortest)
			_ = unix.SchedSetAttr(tid, attr, 0)
		}
	})
}

// eachThread repeats until it finds no new thread. Later ones inherit what fn has set.
func eachThread(fn func(tid int)) {
	done := map[string]bool{}
	for found := true; found; {
		found = false
		threads, _ := os.ReadDir("/proc/self/task")
		for _, thread := range threads {
			if tid, err := strconv.Atoi(thread.Name()); err == nil && !done[thread.Name()] {
				done[thread.Name()], found = true, true
				fn(tid)
			}
		}
	}
}

// Lower takes a process down to a level, and leaves what is below it already. If the process
// leads a process group, its children in that group get the same nice value.
func Lower(pid int, to Level) {
	now := Of(pid)
	if now.OOMScore < to.OOMScore {
		_ = writeProc(pid, "oom_score_adj", to.OOMScore)
	}
	if now.Nice >= to.Nice {
		return
	}
	which := unix.PRIO_PROCESS
	if group, _ := unix.Getpgid(pid); group == pid {
		which = unix.PRIO_PGRP
	}
	renice := func() error { return unix.Setpriority(which, pid, to.Nice) }
	if errors.Is(renice(), unix.EPERM) && os.Geteuid() == 0 {
		asOwnerOf(pid, renice)
	}
}

// asOwnerOf lets root without CAP_SYS_NICE act on another user's process.
func asOwnerOf(pid int, fn func() error) {
	var st unix.Stat_t
	if unix.Stat("/proc/"+strconv.Itoa(pid), &st) != nil {
		return
	}
	setThreadEUID := func(uid uint32) bool {
		const keep = ^uintptr(0)
		_, _, errno := unix.RawSyscall(unix.SYS_SETRESUID, keep, uintptr(uid), keep)
		return errno == 0
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread()
		if setThreadEUID(st.Uid) {
			_ = fn()
		}
		if setThreadEUID(0) { // otherwise the thread ends with the goroutine
			runtime.UnlockOSThread()
		}
	}()
	<-done
}

// LowerGroup lowers the autogroup of a process that has a session of its own. Where the kernel
// schedules by session, nice values count only within one. It returns false if the kernel wants a
// pause: without CAP_SYS_ADMIN it allows ten changes a second.
func LowerGroup(pid int) bool {
	text, _ := os.ReadFile(fmt.Sprintf("/proc/%d/autogroup", pid))
	if session, _ := unix.Getsid(pid); session != pid || !strings.HasSuffix(string(text), " nice 0\n") {
		return true
	}
	return !errors.Is(writeProc(pid, "autogroup", minNiceGap), unix.EAGAIN)
}

// WithLowIO runs fn with the lowest best-effort I/O priority. fn must do its I/O on this goroutine.
func WithLowIO(fn func() error) error {
	const thread, lowest = 1, 2<<13 | 7 // IOPRIO_WHO_PROCESS, and level 7 of IOPRIO_CLASS_BE
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	if before, _, errno := unix.RawSyscall(unix.SYS_IOPRIO_GET, thread, 0, 0); errno == 0 && before < lowest {
		_, _, _ = unix.RawSyscall(unix.SYS_IOPRIO_SET, thread, 0, lowest)
		defer unix.RawSyscall(unix.SYS_IOPRIO_SET, thread, 0, before) //nolint:errcheck // it was allowed above
	}
	return fn()
}

// writeProc neither creates nor truncates, because SQLite's commit gate holds such an open.
func writeProc(pid int, file string, value int) error {
	f, err := os.OpenFile(fmt.Sprintf("/proc/%d/%s", pid, file), os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteString(strconv.Itoa(value))
	return errors.Join(err, f.Close())
}
