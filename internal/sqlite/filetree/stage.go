package filetree

import (
	"context"
	"io"
	"os"
	"path"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
)

// This file downloads large files beside the rows, from the time that their first parts are in the bucket.

const (
	parallelDownloads = 4
	// downloadWait is how long rows wait for their files, so that the readers of a standby usually find both.
	downloadWait = time.Second
)

// download is the beginning of a large file in layout.StagedDir.
type download struct {
	name string // of that copy
	stop func()

	mu        sync.Mutex
	want      []Part
	have      int // of those
	isRunning bool
	hasFailed bool
	due       time.Time // until when rows wait for it
}

// Prefetch downloads in the background what is stored of late files, and the large ones among the current versions of names.
// It returns the names that Apply would have to wait for, and drops every other download. Close ends them.
func (m *Mirror) Prefetch(late []Late, names []string) (slow []string) {
	wanted := map[string]bool{}
	want := func(parts []Part) *download {
		wanted[parts[0].Object] = true
		return m.stage(parts)
	}
	local := m.earlierParts(append(Names(late), names...))
	isNew := func(v *Version) bool { return len(v.Parts) > 0 && local[v.Parts[0].Object].name == "" }
	current, due := map[string]*download{}, time.Now().Add(downloadWait)
	for _, name := range names {
		if v := m.Journal.current(name); v.isRegular() && v.Size > smallFile && isNew(v) && !m.hasPlaced(v) {
			current[name] = want(v.Parts)
		}
	}
	for name, d := range current {
		if d.due.IsZero() {
			d.due = due
		}
		for d.isUnderWay() && time.Now().Before(d.due) {
			time.Sleep(2 * time.Millisecond)
		}
		if d.isUnderWay() {
			slow = append(slow, name)
		}
	}
	for _, l := range late {
		if isNew(&l.Version) && l.Parts[0].Size == maxPart {
			want(l.Parts)
		}
	}
	mayBeRenamed := slices.ContainsFunc(late, func(l Late) bool { return !l.Lacking && l.Size > maxPart && len(l.Parts) == 0 })
	for object, d := range m.downloads {
		if !wanted[object] && !mayBeRenamed {
			d.stop()
			_ = os.Remove(filepath.Join(m.Root, d.name)) // otherwise Close does
			delete(m.downloads, object)
		}
	}
	return slow
}

func (m *Mirror) hasPlaced(v *Version) bool {
	info, err := os.Lstat(filepath.Join(m.Root, v.Name))
	return err == nil && v.looksLike(describe(v.Name, info))
}

// stage has the parts downloaded that the copy with the same first one lacks.
func (m *Mirror) stage(parts []Part) *download {
	if m.downloads == nil {
		m.Close()
		m.downloads, m.downloading = map[string]*download{}, make(chan struct{}, parallelDownloads)
	}
	d := m.downloads[parts[0].Object]
	if d == nil {
		d = &download{name: path.Join(layout.StagedDir, parts[0].Object), stop: func() {}}
		m.downloads[parts[0].Object] = d
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if shared := sharedParts(d.want, parts); shared < len(parts) {
		d.want, d.have = parts, min(d.have, shared)
	}
	if !d.isRunning && !d.hasFailed && d.have < len(d.want) {
		d.isRunning = true
		turns := m.downloading
		d.stop = routine.Background(context.Background(), func(ctx context.Context) {
			select {
			case turns <- struct{}{}:
				d.run(ctx, m.Root, m.Objects)
				<-turns
			case <-ctx.Done():
			}
		})
	}
	return d
}

func sharedParts(a, b []Part) (n int) {
	for n < min(len(a), len(b)) && a[n].Object == b[n].Object {
		n++
	}
	return n
}

// isUnderWay is false after a failure, which Apply then reports.
func (d *download) isUnderWay() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return !d.hasFailed && d.have < len(d.want)
}

func (d *download) run(ctx context.Context, root string, from Objects) {
	_ = os.MkdirAll(filepath.Join(root, layout.StagedDir), 0o700) // the next call fails too
	f, err := os.OpenFile(filepath.Join(root, d.name), os.O_WRONLY|os.O_CREATE, 0o600)
	if err == nil {
		defer func() { _ = f.Close() }()
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for err == nil && d.have < len(d.want) {
		parts := d.want[:d.have+1]
		d.mu.Unlock()
		err = from.get(ctx, parts[len(parts)-1], io.NewOffsetWriter(f, sizeOf(parts[:len(parts)-1])))
		if err == nil {
			err = f.Sync() // one flush of the whole file would hold up the commit log's
		}
		d.mu.Lock()
		if err == nil && d.have == len(parts)-1 && sharedParts(d.want, parts) == len(parts) {
			d.have++
		}
	}
	d.isRunning, d.hasFailed = false, err != nil
}

func sizeOf(parts []Part) (size int64) {
	for _, p := range parts {
		size += p.Size
	}
	return size
}

// takeDownload moves the copy of v's beginning to a name, and returns the number of its parts. Without one, it returns 0.
func (m *Mirror) takeDownload(v *Version, to string) (parts int) {
	if len(v.Parts) == 0 {
		return 0
	}
	m.mu.Lock()
	d := m.downloads[v.Parts[0].Object]
	delete(m.downloads, v.Parts[0].Object)
	m.mu.Unlock()
	if d == nil {
		return 0
	}
	d.stop()
	if m.root.Rename(d.name, to) != nil {
		return 0
	}
	return min(d.have, sharedParts(d.want, v.Parts))
}

// Close ends the downloads in the background, and deletes them.
func (m *Mirror) Close() {
	for _, d := range m.downloads {
		d.stop()
	}
	m.downloads = nil
	_ = os.RemoveAll(filepath.Join(m.Root, layout.StagedDir)) // otherwise the next download does
}

// source is a place where a local file may have a part.
type source struct {
	name   string
	offset int64
}

// earlierParts returns where the last earlier file at each of names has its objects, as after a rename or an append.
func (m *Mirror) earlierParts(names []string) map[string]source {
	sources := map[string]source{}
	for _, name := range names {
		all := m.Journal[name]
		for _, v := range slices.Backward(all) {
			if !v.isRegular() || v.Size <= smallPart || !m.hasPlaced(v) {
				continue
			}
			var offset int64
			for _, p := range v.Parts {
				sources[p.Object], offset = source{name, offset}, offset+p.Size
			}
			break
		}
	}
	return sources
}
