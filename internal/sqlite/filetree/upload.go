package filetree

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// largeParts is the number of large objects that are uploaded at once. More would take the bandwidth that the rows need.
const largeParts = 3

// bucketPace limits a file that changes all the time to two versions a second.
var bucketPace = pace{spacing: 500 * time.Millisecond, patience: time.Second, open: 5 * time.Second, log: logPeriod}

// uploader is the target that stores contents in the bucket, and versions in the journal. Tracker.mu guards its fields.
type uploader struct {
	tracker       *Tracker
	slots         chan struct{}
	inTransit     map[string]Part   // the objects of versions that do not count yet
	early         map[string][]Part // what is stored of the files that are still being written
	err           error
	moved, worked time.Time // see Status
}

func (u *uploader) counted(name string) *Version { return u.tracker.journal.current(name) }

func (u *uploader) tell([]*item) error { return nil }

// transfer pauses after a failure of the bucket.
func (u *uploader) transfer(ctx context.Context, it *item, from io.ReaderAt, base *Version) error {
	t := u.tracker
	if it.Size > largeFile { // it may have to come back from this disk
		t.syncFile(it.Name)
	}
	extended := extension(it, from, base)
	parts, err := u.putParts(ctx, it, from, extended)
	_, isLocal := errors.AsType[readError](err)
	if isLocal || errors.Is(err, errChanged) || ctx.Err() != nil {
		return errors.Join(err, ctx.Err())
	}
	if err != nil {
		t.update(func() {
			if u.err == nil {
				u.worked = time.Now()
			}
			u.err = fmt.Errorf("upload %s: %w", it.Name, err)
		})
		wait.Sleep(ctx, 500*time.Millisecond)
		return errors.New("the upload has failed") // an EOF of the bucket must not pass for one of the file
	}
	t.syncFile(it.Name) // or a power cut could bring back an earlier state, which would count as newer
	t.update(func() {
		it.Parts, u.err, u.moved = parts, nil, time.Now()
		it.extend(extended)
	})
	return nil
}

// putParts returns the parts of a file. If that extends base, the parts at its end are merged so that each is larger than the rest.
func (u *uploader) putParts(ctx context.Context, it *item, from io.ReaderAt, base *Version) (parts []Part, err error) {
	var offset int64
	if len(it.stored) > 0 && !it.isOpen { // an earlier attempt has come that far
		parts, offset = slices.Clip(it.stored), sizeOf(it.stored)
	} else if base != nil && !u.hasLost(base) {
		parts, offset = slices.Clone(base.Parts), base.Size
		for n := len(parts) - 1; n >= 0 && parts[n].Size < maxPart && parts[n].Size <= it.Size-offset; n-- {
			parts, offset = parts[:n], offset-parts[n].Size
		}
	}
	for offset < it.Size {
		p, err := u.putPart(ctx, from, offset, min(it.Size-offset, maxPart))
		if err != nil {
			return nil, err
		}
		parts, offset = append(parts, p), offset+p.Size
		u.tracker.update(func() { it.stored = parts })
	}
	return parts, nil
}

func (u *uploader) hasLost(v *Version) (lost bool) {
	u.tracker.update(func() { lost = slices.ContainsFunc(v.Parts, func(p Part) bool { return u.tracker.lost[p.Object] }) })
	return lost
}

// putPart gives a piece of a file an object. One that the bucket has already is used again.
func (u *uploader) putPart(ctx context.Context, from io.ReaderAt, offset, size int64) (p Part, err error) {
	t := u.tracker
	if size > smallFile {
		select {
		case u.slots <- struct{}{}:
			defer func() { <-u.slots }()
		case <-ctx.Done():
			return p, ctx.Err()
		}
	}
	data := make([]byte, size)
	if _, err := from.ReadAt(data, offset); err != nil {
		return p, readError{err}
	}
	p, _ = hashPart(bytes.NewReader(data), size) // it has them all
	var isStored bool
	t.update(func() {
		p.Object = t.byHash[string(p.SHA256)].Object
		isStored, u.inTransit[p.Object] = p.Object != "" && !t.lost[p.Object], p
		if isStored && u.err == nil {
			u.moved = time.Now()
		}
	})
	if isStored {
		return p, nil
	}
	if p.Object == "" {
		p.Object = rand.Text()
	}
	if err := t.Objects.put(ctx, p, data); err != nil {
		return p, err
	}
	t.update(func() {
		t.byHash[string(p.SHA256)], u.inTransit[p.Object], u.moved = p, p, time.Now()
		delete(t.lost, p.Object)
	})
	return p, nil
}

// sendEarly uploads the beginning of each large file that is still being written, until ctx ends.
func (u *uploader) sendEarly(ctx context.Context) {
	t := u.tracker
	var jobs sync.WaitGroup
	defer jobs.Wait()
	for t.grown.Await(ctx, time.Hour) {
		t.update(func() {
			for name, open := range t.writing {
				if _, isRunning := u.early[name]; !isRunning && open.isUnfinished() && open.size > maxPart {
					u.early[name] = nil
					jobs.Go(func() { u.follow(ctx, name, open) })
				}
			}
		})
	}
}

// follow stores each whole part of a file until that is closed. The file's own transfer then finds those by their contents.
func (u *uploader) follow(ctx context.Context, name string, open *openFile) {
	t := u.tracker
	defer t.update(func() { delete(u.early, name) })
	v, info, err := t.describe(name)
	if err != nil || !v.isRegular() {
		return
	}
	f, err := t.reopen(&item{Version: v, contents: contents{info: info}})
	if err != nil {
		return
	}
	defer func() { _ = f.Close() }()
	var parts []Part
	for isOpen := true; isOpen && ctx.Err() == nil; {
		offset := int64(len(parts)) * maxPart
		if info, err := f.Stat(); err != nil || info.Size() < offset+maxPart {
			wait.Sleep(ctx, reviewPeriod/5)
		} else if p, err := u.putPart(ctx, f, offset, maxPart); err != nil {
			wait.Sleep(ctx, time.Second)
		} else {
			parts = append(parts, p)
		}
		t.update(func() { u.early[name], isOpen = parts, t.writing[name] == open && open.isUnfinished() })
	}
}

// count adds the versions to the journal, apart from those that equal the last one.
func (u *uploader) count(ready []*item) {
	t := u.tracker
	arrivals := map[[2]int64]bool{}
	for _, it := range ready {
		if it.isRegular() {
			arrivals[[2]int64{it.Size, it.ModTime}] = true
		}
	}
	for _, it := range ready {
		v, last := it.Version, t.journal.current(it.Name)
		if v.Kind != Directory {
			delete(t.failures, v.Name)
		}
		if !v.exists() && !last.exists() || last.looksLike(v) && last.sameParts(v) {
			continue
		}
		v.wasRenamed = v.Kind == Deleted && last.isRegular() && arrivals[[2]int64{last.Size, last.ModTime}]
		if t.leadsOutside(v) {
			t.Log.Warn("a symbolic link is replicated, but not what it points to outside the directory", "file", v.Name)
		}
		t.journal[v.Name], t.unsaved = append(t.journal[v.Name], v), append(t.unsaved, v)
	}
	if len(t.uploads.queue)+len(u.early) == 0 {
		clear(u.inTransit)
	}
}

// leadsOutside reports whether v is a link to something that exists outside the directory.
func (t *Tracker) leadsOutside(v *Version) bool {
	if v.Kind != Link {
		return false
	}
	target, err := filepath.EvalSymlinks(filepath.Join(t.Root, v.Name))
	return err == nil && !strings.HasPrefix(target+"/", t.Root+"/")
}

// LeadsOutside reports whether a link does so. What is behind it is not replicated.
func (t *Tracker) LeadsOutside() (leads bool) {
	t.update(func() {
		for name := range t.journal {
			leads = leads || t.leadsOutside(t.journal.current(name))
		}
	})
	return leads
}
