package sqlite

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
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// Each of these labels names one kept file, which the next one replaces.
const (
	replicatedLabel = "replicated" // has no commits of its own
	modifiedLabel   = "modified"   // a standby's file that another program changed
)

const (
	keptLocally = 3 // dated copies; older ones move to the bucket
	tidyPeriod  = time.Minute
)

var (
	journalSuffixes = []string{"", "-wal", "-shm", "-journal"}
	keptName        = regexp.MustCompile(`^(.+)\.(old-\d{8}T\d{6}\.\d{3}|` + replicatedLabel + `|` + modifiedLabel + `)(-wal|-shm|-journal)?$`)
)

func datedLabel() string { return "old-" + time.Now().UTC().Format("20060102T150405.000") }

func removeDatabase(path string) error {
	if err := removeIfPresent(path); err != nil {
		return err
	}
	return removeJournals(path)
}

// keptFiles returns the paths of the files that were set aside, by label.
func (n *node) keptFiles() map[string][]string {
	kept, dir, single := map[string][]string{}, n.home, n.directory == nil
	visit := func(name string, e fs.DirEntry) {
		m := keptName.FindStringSubmatch(name)
		if m == nil || !e.Type().IsRegular() || single && m[1] != filepath.Base(n.Path) {
			return
		}
		// In a directory, a file of the application may have such a name too.
		if path := filepath.Join(dir, m[1]+"."+m[2]); !slices.Contains(kept[m[2]], path) && (single || m[3] != "" || isDatabase(path)) {
			kept[m[2]] = append(kept[m[2]], path)
		}
	}
	if !single {
		walk(dir, true, visit)
		return kept
	}
	entries, _ := os.ReadDir(dir)
	for _, e := range entries {
		visit(e.Name(), e)
	}
	return kept
}

func isDatabase(path string) bool {
	found, _ := dbfile.Sniff(path)
	return found
}

// discardCopies deletes the kept files that hold none of the application's commits, and reports whether there were any.
func (n *node) discardCopies() (found bool) {
	kept := n.keptFiles()
	for _, path := range slices.Concat(kept[replicatedLabel], kept[modifiedLabel]) {
		if removeDatabase(path) == nil {
			n.Log.Warn("deleted a kept file to free disk space", "path", path)
			found = true
		}
	}
	return found
}

// makeRoom frees size bytes for a standby if its own kept files are in the way.
func (n *node) makeRoom(ctx context.Context, size int64, purpose string) error {
	if n.dir.free() >= size || !n.follows {
		return n.requireSpace(size, purpose)
	}
	n.discardCopies()
	err := n.offloadWhile(ctx, func(int) bool { return n.dir.free() < size })
	return errors.Join(n.requireSpace(size, purpose), err)
}

// tidy bounds the number of kept files.
func (n *node) tidy(ctx context.Context) {
	for n.tidyNow.await(ctx, tidyPeriod) {
		if err := n.offloadWhile(ctx, func(kept int) bool { return kept > keptLocally }); err != nil && ctx.Err() == nil {
			n.Log.Warn("cannot move a kept file to the bucket", "error", err)
		}
	}
}

// offloadWhile moves dated files to the bucket, oldest first. They may be the only copy of a commit, so none is ever deleted.
func (n *node) offloadWhile(ctx context.Context, needed func(kept int) bool) error {
	if !n.automatic || !n.joined.Load() {
		return nil
	}
	n.offloading.Lock()
	defer n.offloading.Unlock()
	kept := n.keptFiles()
	delete(kept, replicatedLabel)
	delete(kept, modifiedLabel)
	for i, label := range slices.Sorted(maps.Keys(kept)) {
		if !needed(len(kept) - i) {
			break
		}
		for _, path := range kept[label] {
			if err := n.offload(ctx, path); err != nil {
				return err
			}
		}
	}
	return nil
}

// offload leaves a file alone while a program has it open.
func (n *node) offload(ctx context.Context, path string) error {
	if dbfile.InUse(path) {
		return nil
	}
	name := n.dir.owner.Node + strings.TrimPrefix(path, n.home)
	for _, suffix := range []string{"", "-wal", "-journal"} {
		if exists(path + suffix) {
			if err := n.upload(ctx, path+suffix, name+suffix); err != nil {
				return fmt.Errorf("move %s to the bucket: %w", path+suffix, err)
			}
		}
	}
	n.Log.Warn("moved a kept file to the bucket", "path", path, "url", n.replica.URL()+"/"+replica.KeptDir+name)
	return removeDatabase(path)
}

func (n *node) upload(ctx context.Context, path, name string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	return n.replica.Keep(ctx, name, f, func(stored io.Reader) error {
		want, got := sha256.New(), sha256.New()
		_, err := io.Copy(want, io.NewSectionReader(f, 0, 1<<62))
		_, readErr := io.Copy(got, stored)
		if err = errors.Join(err, readErr); err == nil && !bytes.Equal(want.Sum(nil), got.Sum(nil)) {
			err = errors.New("the bucket returns other contents")
		}
		return err
	})
}
