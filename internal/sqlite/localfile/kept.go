package localfile

import (
	"bytes"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// keptLocally is the number of dated copies of each database that stay on the disk. Older ones move to the bucket.
const keptLocally = 3

// keep copies a sealed file with its journal to a name of its own. The copy is writable.
func (d *File) keep(ctx context.Context, modified, stray bool) error {
	if err := d.owner.makeRoom(ctx, layout.FileSize(d.Path)+layout.FileSize(d.Path+"-wal"), "a copy of "+d.Path); err != nil {
		return err
	}
	partial := filepath.Join(filepath.Dir(d.Path), "."+filepath.Base(d.Path)+".keep")
	defer func() { _ = RemoveDatabase(partial) }()
	if err := copyDatabase(d.Path, partial); err != nil {
		return err
	}
	if layout.IsDatabase(partial) {
		if _, err := unsealFile(partial); err != nil {
			return err
		}
	}
	kept := freeDatedName(d.Path)
	if modified {
		if err := moveDatabase(d.Path+"."+layout.ModifiedLabel, kept); err != nil {
			return err
		}
		kept = d.Path + "." + layout.ModifiedLabel
	}
	if stray { // first, because a restart finds nothing to report once the file is kept and discarded
		d.owner.ReportStray(kept)
	}
	if err := moveDatabase(partial, kept); err != nil {
		return err
	}
	d.Log.Warn("kept old file", "path", kept)
	return nil
}

// freeDatedName returns a name under which nothing is kept yet.
func freeDatedName(path string) string {
	for at := time.Now(); ; at = at.Add(time.Millisecond) {
		name := path + "." + layout.DatedLabel(at)
		if !fileops.MayExist(name) && !fileops.MayExist(name+"-wal") && !fileops.MayExist(name+"-journal") {
			return name
		}
	}
}

// copyDatabase copies the journals first. A checkpoint meanwhile writes only pages that the copied WAL has too.
func copyDatabase(from, to string) error {
	if err := RemoveDatabase(to); err != nil {
		return err
	}
	for _, suffix := range []string{"-wal", "-journal", ""} {
		if layout.FileSize(from+suffix) == 0 {
			continue
		}
		if err := copyFile(from+suffix, to+suffix); err != nil {
			return err
		}
	}
	return nil
}

func copyFile(from, to string) error {
	source, err := os.Open(from)
	if err != nil {
		return err
	}
	defer source.Close()
	info, err := source.Stat()
	if err != nil {
		return err
	}
	return writeNew(to, source, info.Mode().Perm())
}

func writeNew(to string, source io.Reader, mode os.FileMode) error {
	target, err := os.OpenFile(to, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
	if err != nil {
		return err
	}
	defer target.Close()
	if _, err := io.Copy(target, source); err != nil {
		return err
	}
	return target.Sync()
}

// moveDatabase renames whatever exists of a file that is not the host's database, and of its journals.
func moveDatabase(from, to string) error {
	for _, suffix := range []string{"-wal", "-shm", "-journal", ""} {
		if !fileops.MayExist(from + suffix) {
			continue
		}
		if err := renameNew(from+suffix, to+suffix); err != nil {
			return err
		}
	}
	return nil
}

// MoveAside frees a path that has no database file. SQLite would apply a leftover journal to the next file there.
func (d *File) MoveAside() error {
	if err := dbfile.Disconnect(d.Path); err != nil {
		d.Log.Warn("another program has the deleted file open, and must reconnect: its writes reach only that file", "path", d.Path, "error", err)
	}
	if err := removeIfPresent(d.Path + "-shm"); err != nil {
		return err
	}
	kept := freeDatedName(d.Path)
	for _, suffix := range []string{"-wal", "-journal", ""} {
		from := d.Path + suffix
		switch {
		case !fileops.MayExist(from), suffix == "" && layout.IsRegular(from): // a program has just created it
		case layout.IsRegular(from) && layout.FileSize(from) == 0:
			if err := os.Remove(from); err != nil {
				return err
			}
		default:
			if err := renameNew(from, kept+suffix); err != nil {
				return err
			}
			d.Log.Warn("kept old file", "path", kept+suffix)
		}
	}
	return nil
}

// keptFiles returns the paths of the files that were set aside, by label.
func (o *Owner) keptFiles() map[string][]string {
	kept, dir, single := map[string][]string{}, o.Home, o.Directory == nil
	visit := func(name string, e fs.DirEntry) {
		m := layout.KeptName.FindStringSubmatch(name)
		if m == nil || !e.Type().IsRegular() || single && m[1] != filepath.Base(o.Path) {
			return
		}
		// In a directory, a file of the application may have such a name too.
		if path := filepath.Join(dir, m[1]+"."+m[2]); !slices.Contains(kept[m[2]], path) && (single || m[3] != "" || layout.IsDatabase(path)) {
			kept[m[2]] = append(kept[m[2]], path)
		}
	}
	if !single {
		o.Directory.walk(visit)
		return kept
	}
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		visit(e.Name(), e)
	}
	return kept
}

// RemoveReplicated deletes the copies that earlier releases kept although they have no commits of their own. It reports whether there were any.
func (o *Owner) RemoveReplicated() (found bool) {
	for _, path := range o.keptFiles()[layout.ReplicatedLabel] {
		if RemoveDatabase(path) == nil {
			o.Log.Warn("deleted a kept file to free disk space", "path", path)
			found = true
		}
	}
	return found
}

// makeRoom fails unless the disk has size bytes free, or has them once the kept files are in the bucket.
func (o *Owner) makeRoom(ctx context.Context, size int64, purpose string) error {
	if o.Dir.Free() >= size || !o.MayOffload() {
		return o.RequireSpace(size, purpose)
	}
	o.RemoveReplicated()
	for _, path := range o.keptFiles()[layout.ModifiedLabel] { // in the bucket, a later one of that name would replace it
		_ = moveDatabase(path, freeDatedName(strings.TrimSuffix(path, "."+layout.ModifiedLabel))) // otherwise it stays
	}
	err := o.offloadWhile(ctx, func(int) bool { return o.Dir.Free() < size })
	return errors.Join(o.RequireSpace(size, purpose), err)
}

// LimitKept bounds the number of kept files on the disk.
func (o *Owner) LimitKept(ctx context.Context) error {
	return o.offloadWhile(ctx, func(kept int) bool { return kept > keptLocally })
}

// offloadWhile moves dated files to the bucket, oldest first. needed gets the number of copies that a file's database has.
// They may be the only copy of a commit, so none is ever deleted.
func (o *Owner) offloadWhile(ctx context.Context, needed func(kept int) bool) error {
	if !o.MayOffload() {
		return nil
	}
	o.offloading.Lock()
	defer o.offloading.Unlock()
	kept := o.keptFiles()
	delete(kept, layout.ReplicatedLabel)
	delete(kept, layout.ModifiedLabel)
	copies := map[string]int{}
	for label, paths := range kept {
		for _, path := range paths {
			copies[strings.TrimSuffix(path, label)]++
		}
	}
	for _, label := range slices.Sorted(maps.Keys(kept)) {
		for _, path := range kept[label] {
			database := strings.TrimSuffix(path, label)
			if !needed(copies[database]) {
				continue
			}
			if err := o.offload(ctx, path); err != nil {
				return err
			}
			copies[database]--
		}
	}
	return nil
}

// offload leaves a file alone while a program has it open.
func (o *Owner) offload(ctx context.Context, path string) error {
	if dbfile.InUse(path) {
		return nil
	}
	name := o.Dir.Owner.Node + strings.TrimPrefix(path, o.Home)
	for _, suffix := range []string{"", "-wal", "-journal"} {
		if fileops.MayExist(path + suffix) {
			if err := o.upload(ctx, path+suffix, name+suffix); err != nil {
				return fmt.Errorf("move %s to the bucket: %w", path+suffix, err)
			}
		}
	}
	o.Log.Warn("moved a kept file to the bucket", "path", path, "url", o.Replica.URL()+"/"+replica.KeptDir+name)
	return RemoveDatabase(path)
}

func (o *Owner) upload(ctx context.Context, path, name string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	return o.Replica.Keep(ctx, name, f, func(stored io.Reader) error {
		want, got := sha256.New(), sha256.New()
		_, err := io.Copy(want, io.NewSectionReader(f, 0, 1<<62))
		_, readErr := io.Copy(got, stored)
		if err = errors.Join(err, readErr); err == nil && !bytes.Equal(want.Sum(nil), got.Sum(nil)) {
			err = errors.New("the bucket returns other contents")
		}
		return err
	})
}
