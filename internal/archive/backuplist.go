package archive

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/holdfast-db/holdfast/internal/archive/archiveapi"
	"github.com/holdfast-db/holdfast/internal/infra/bucket"
)

// backupObjects has the objects of backups by their IDs.
type backupObjects map[string][]bucket.Object

func (o backupObjects) ids() []string { return slices.Sorted(maps.Keys(o)) }

// listBackups lists the backups whose IDs start with prefix and are not before from. The extras come
// first, so that a backup that finishes meanwhile never looks done without its backup.info.
func (a *Archive) listBackups(ctx context.Context, prefix, from string) (backupObjects, error) {
	dirs := []string{extrasDir, baseDir, incrementsDir}
	listed := make([][]bucket.Object, len(dirs))
	list := func(i int) (err error) {
		after := ""
		if from != "" {
			after = dirs[i] + from
		}
		listed[i], err = a.Bucket.List(ctx, dirs[i]+prefix, after)
		return err
	}
	var g errgroup.Group
	g.Go(func() error {
		if err := list(0); err != nil {
			return err
		}
		return list(1)
	})
	g.Go(func() error { return list(2) })
	if err := g.Wait(); err != nil {
		return nil, err
	}
	byID := backupObjects{}
	for i, objects := range listed {
		dir := dirs[i]
		for _, o := range objects {
			id, _, _ := strings.Cut(strings.TrimPrefix(o.Key, dir), "/")
			if validID(id) && isIncremental(id) == (dir == incrementsDir) {
				byID[id] = append(byID[id], o)
			}
		}
	}
	return byID, nil
}

// findBackup returns the newest finished backup that accept selects, which may be damaged, or
// ErrNoBackup. It lists the backups from ID from on, and goes further back only if it must.
// It also returns its last listing.
func (a *Archive) findBackup(ctx context.Context, from string, accept func(Backup) bool) (Backup, backupObjects, error) {
	const day = 24 * time.Hour
	seen, now := "~", time.Now().UTC()
	for _, from := range []string{from, now.Add(-2 * day).Format(idFormat), now.Add(-8 * day).Format(idFormat), now.Add(-64 * day).Format(idFormat), "0"} {
		if from == "" || from >= seen {
			continue
		}
		byID, err := a.listBackups(ctx, "", from)
		if err != nil {
			return Backup{}, nil, err
		}
		for _, id := range slices.Backward(byID.ids()) {
			if id >= seen {
				continue
			}
			switch b, err := a.loadBackup(ctx, id, byID[id]); {
			case errors.Is(err, errUnfinished):
			case err != nil || accept(b):
				return b, byID, err
			}
		}
		seen = from
	}
	return Backup{}, nil, fmt.Errorf("%w yet", ErrNoBackup)
}

// loadBackup reads a backup's descriptions. Damage is no error.
func (a *Archive) loadBackup(ctx context.Context, id string, objects []bucket.Object) (Backup, error) {
	has := func(name string) bool {
		return slices.ContainsFunc(objects, func(o bucket.Object) bool { return o.Key == incrementsDir+id+name })
	}
	if has(doneName) && !has(infoName) { // one listing has both, so it may have finished in between
		var err error
		if objects, err = a.Bucket.List(ctx, incrementsDir+id+"/", ""); err != nil {
			return Backup{}, err
		}
	}
	b := Backup{ID: id, objects: objects, StoredSize: sizeOf(objects)}
	err := b.load(ctx, a)
	if errors.As(err, &b.Damage) {
		err = nil
	}
	return b, err
}

// loadBackups returns the backups from ID from on, oldest first.
func (a *Archive) loadBackups(ctx context.Context, from string) (finished, unfinished []Backup, err error) {
	byID, err := a.listBackups(ctx, "", from)
	if err != nil {
		return nil, nil, err
	}
	all, errs := make([]Backup, len(byID)), make([]error, len(byID))
	var g errgroup.Group
	g.SetLimit(8)
	for i, id := range byID.ids() {
		g.Go(func() error { all[i], errs[i] = a.loadBackup(ctx, id, byID[id]); return nil })
	}
	_ = g.Wait()
	for i, b := range all {
		switch err := errs[i]; {
		case err == nil:
			finished = append(finished, b)
		case errors.Is(err, errUnfinished):
			unfinished = append(unfinished, b)
		default:
			return nil, nil, err
		}
	}
	return finished, unfinished, nil
}

func sameObjects(a, b []bucket.Object) bool {
	return slices.EqualFunc(a, b, func(a, b bucket.Object) bool { return a.Key == b.Key && unchanged(a, b) })
}

func sizeOf(objects []bucket.Object) (size int64) {
	for _, o := range objects {
		size += o.Size
	}
	return size
}

func (b *Backup) load(ctx context.Context, a *Archive) error {
	base, extras := backupDirs(b.ID)
	sizes := map[string]int64{}
	for _, o := range b.objects {
		sizes[o.Key] = o.Size
		if _, ok := (File{Key: o.Key}).Tar(); ok {
			b.Files = append(b.Files, File{Key: o.Key, Size: o.Size})
		}
	}
	has := func(key string) bool { _, ok := sizes[key]; return ok }
	if !has(base+infoName) && (!has(extras+doneName) || len(b.Files) == 0 && !b.Incremental()) { // or deleted by barman
		return errUnfinished
	}
	descriptions := []string{base + infoName, base + pinName, extras + filesName, extras + chainName, extras + verificationName, extras + suspectName, extras + skippedName}
	a = a.readAhead(ctx, slices.DeleteFunc(descriptions, func(key string) bool { return !has(key) }))
	err := b.loadAnnotations(ctx, a, has)
	if err == nil && b.Incremental() {
		err = b.loadLinks(ctx, a)
	}
	if err == nil && (has(extras+filesName) || has(extras+doneName) || b.Incremental()) {
		b.Files, err = getJSON[[]File](ctx, a, extras+filesName)
	}
	if err != nil {
		return err
	}
	info := File{Key: base + infoName}
	if i := slices.IndexFunc(b.Files, func(f File) bool { return f.Key == info.Key }); i >= 0 {
		info = b.Files[i]
	}
	text, err := a.readDocument(ctx, info)
	if err != nil {
		return err
	}
	parsed, err := parseInfo(text)
	if errors.Is(err, errUnfinished) {
		return err
	} else if err != nil {
		return Corrupt(info.Key, err)
	}
	b.Info = parsed
	return b.checkListing(sizes)
}

func (b *Backup) loadAnnotations(ctx context.Context, a *Archive, has func(key string) bool) error {
	base, extras := backupDirs(b.ID)
	if key := base + pinName; has(key) {
		text, err := a.readDocument(ctx, File{Key: key})
		if err != nil {
			return err
		}
		b.Pin = Pin(bytes.TrimSpace(text))
		if b.Pin != PinStandalone {
			b.Pin = PinFull
		}
	}
	b.alone = has(extras + aloneName)
	if key := extras + verificationName; has(key) {
		v, err := getJSON[Verification](ctx, a, key)
		if err == nil {
			b.Verification = &v
		} else if !IsDamage(err) { // a damaged record counts as none
			return err
		}
	}
	if err := b.loadSuspect(ctx, a, has); err != nil {
		return err
	}
	if key := extras + skippedName; has(key) {
		var err error
		if b.Skipped, err = getJSON[[]string](ctx, a, key); !IsDamage(err) {
			return err
		}
	}
	return nil
}

// checkListing finds files that are missing or have the wrong size.
func (b *Backup) checkListing(sizes map[string]int64) error {
	tars, names := map[uint32]int{}, map[string]bool{}
	for _, f := range b.Files {
		if size, ok := sizes[f.Key]; !ok {
			return missing(f.Key)
		} else if size != f.Size {
			return Corrupt(f.Key, fmt.Errorf("%d bytes instead of %d", size, f.Size))
		}
		if oid, ok := f.Tar(); ok {
			tars[oid]++
			names[f.Name()] = true
		}
	}
	if b.Incremental() {
		return nil
	}
	for _, t := range append([]archiveapi.Tablespace{{}}, b.Tablespaces...) {
		for n := range max(tars[t.OID], 1) {
			if name := TarName(t.OID, n); !names[name] {
				return missing(baseDir + b.ID + "/" + name)
			}
		}
	}
	return nil
}
