package filetree

import (
	"errors"
	"path"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
)

// This file tells a file that stays open, as a log or an index does, from one that is still being written.

const (
	// A new file stays open if it rests for so long: a small one for the first, and any for the second.
	smallRest, largeRest = 2 * time.Second, 15 * time.Second
	// So does one that has grown at less than slowGrowth bytes a second for longOpen.
	longOpen, slowGrowth = 30 * time.Second, 16 << 10
)

// openFile is a file that was written to after its last close.
type openFile struct {
	since, written time.Time
	isNew          bool // it has never been closed
	isRewritten    bool // it has done something else than grow
	wasProbed      bool // no event has shown it open, so its close may have had none either
	stays          bool // it is copied while it is open

	// These are from the last review.
	size, modTime int64
	reviewed      time.Time
}

// isUnfinished reports whether a copy would be a partial file. o may be nil.
func (o *openFile) isUnfinished() bool { return o != nil && !o.stays && (o.isNew || o.isRewritten) }

// review decides by the file's present state whether it stays open.
func (o *openFile) review(v *Version, now time.Time) {
	age, rest, isSmall := now.Sub(o.since), now.Sub(o.written), v.Size <= smallFile
	isUpdatedInPlace := !o.reviewed.IsZero() && v.Size == o.size && v.ModTime != o.modTime && (isSmall || !o.isNew)
	isLog := strings.Contains(strings.ToLower(path.Base(v.Name))+".", ".log.")
	isSlow := age > longOpen && v.Size < int64(age.Seconds())*slowGrowth
	o.stays = rest > largeRest || isSmall && rest > smallRest || isSlow || age > time.Second && (isUpdatedInPlace || isLog)
	o.size, o.modTime, o.reviewed = v.Size, v.ModTime, now
}

// reviewOpen returns nil unless a file is open. The caller holds t.mu.
func (t *Tracker) reviewOpen(name string, now time.Time) *openFile {
	open := t.writing[name]
	if open == nil || open.stays || now.Sub(open.since) < reviewPeriod/2 || now.Sub(open.reviewed) < reviewPeriod/2 {
		return open
	}
	if t.isClosedAfterAll(name) {
		t.changed(name, closed)
		return nil
	}
	if v, _, err := look(t.root, name); err == nil && v.isRegular() {
		open.review(v, now)
	}
	if open.stays {
		delete(t.unclosed, name)
	} else if open.size > maxPart {
		t.grown.Send()
	}
	return open
}

// isRestless reports whether a file does not hold still long enough to be copied. The caller holds t.mu.
func (t *Tracker) isRestless(name string) bool {
	open := t.writing[name]
	return t.uploads.failures[name] >= maxFailures || open.isUnfinished() && !open.isNew && time.Since(open.since) > longOpen
}

// hasWriter reports whether a program has a new file open for writing. It is false if the kernel does not say, as for another user's file.
func (t *Tracker) hasWriter(name string) bool {
	v, info, err := t.describe(name)
	if err != nil || !v.isRegular() || layout.DatabaseName.MatchString(name) || info.Sys().(*syscall.Stat_t).Nlink > 1 {
		return false
	}
	f, err := t.reopen(&item{Version: v, contents: contents{info: info}})
	if err != nil {
		return false
	}
	defer func() { _ = f.Close() }()
	_, err = unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_RDLCK) // a writer prevents that
	if err == nil {
		_, _ = unix.FcntlInt(f.Fd(), unix.F_SETLEASE, unix.F_UNLCK) // a child that is just starting may share the descriptor
	}
	return errors.Is(err, unix.EAGAIN)
}

// isClosedAfterAll ends a file's time as an open one, if its close came just before its directory's watch. The caller holds t.mu.
func (t *Tracker) isClosedAfterAll(name string) bool {
	if open := t.writing[name]; open == nil || !open.wasProbed || t.hasWriter(name) {
		return false
	}
	delete(t.writing, name)
	return true
}
