package restore

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/extract"
	"github.com/holdfast-db/holdfast/internal/archive/repair"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// A delta restore repairs an existing data directory. This file decides whether it may, and keeps
// the directory from starting until it is done.

// DeltaResult says how much work a delta restore did, without the WAL.
type DeltaResult struct {
	Size       int64 `json:"backup_bytes"`
	Written    int64 `json:"written_bytes"`
	Downloaded int64 `json:"downloaded_bytes"`
}

// extractDelta leaves the directory equal to the backup, and blocked.
func (j *job) extractDelta(ctx context.Context) error {
	j.changed = true
	if err := repair.Block(j.data); err != nil {
		return err
	}
	if err := j.releaseLinks(); err != nil {
		return err
	}
	d, err := extract.Over(ctx, j.extraction(), workDir)
	if err != nil {
		return err
	}
	if d.NoHashes != nil {
		j.note("The whole backup was downloaded: %v.", d.NoHashes)
	}
	j.repair, j.result.Delta = d.Dir, &DeltaResult{Size: j.backup.Size, Written: d.Dir.Written(), Downloaded: d.Downloaded}
	return nil
}

// claimExisting checks that the directory may be overwritten, and takes it and the tablespaces.
func (j *job) claimExisting(ctx context.Context) error {
	if err := j.checkOverwritable(); err != nil {
		return err
	}
	for _, b := range j.backup.Chain() { // a missing key must not cost the user the directory
		if i := slices.IndexFunc(b.Files, archive.File.HoldsData); i >= 0 {
			if err := j.archive.Read(ctx, b.Files[i], func(io.Reader) error { return errOpened }); !errors.Is(err, errOpened) {
				return err
			}
		}
	}
	if err := j.claimDir(ctx, 0, j.Dir); err != nil {
		return err
	}
	j.data = j.dirs[0].Root
	if err := j.claimTablespaces(ctx); err != nil || len(j.dirs) > 1 {
		return err
	}
	need := j.backup.Size + 3*int64(j.backup.SegmentSize)
	err := j.dirs[0].walk(func(_ string, e fs.DirEntry) error {
		if info, err := e.Info(); err == nil {
			need -= info.Size()
		}
		return nil
	})
	return cmp.Or(err, j.checkSpace(need))
}

var errOpened = errors.New("the object opens")

func exists(path ...string) bool { return fileops.Exists(filepath.Join(path...)) }

// checkOverwritable accepts only a stopped data directory of the archive's cluster, or what a restore left.
func (j *job) checkOverwritable() error {
	refuse := func(format string, args ...any) error {
		return fmt.Errorf("%s %w, and --delta cannot overwrite it: %s", j.Dir, ErrNotEmpty, fmt.Sprintf(format, args...))
	}
	lock, _ := os.ReadFile(filepath.Join(j.Dir, "postmaster.pid"))
	first, _, _ := strings.Cut(string(lock), "\n")
	pid, _ := strconv.Atoi(strings.TrimPrefix(first, "-")) // negative in single-user mode
	version, system := repair.Identify(j.Dir)
	resumed := exists(j.Dir, repair.HeldDir) || exists(j.Dir, workDir) && !exists(j.Dir, "global", "pg_control")
	switch {
	case len(lock) > 0 && (pid <= 0 || !errors.Is(syscall.Kill(pid, 0), syscall.ESRCH) || !exists(j.Dir, workDir)):
		return refuse("PostgreSQL may be running there. Stop it, or delete postmaster.pid if you are sure that it has crashed")
	case version == "" && !resumed:
		return refuse("it is not a data directory")
	case system != 0 && system != j.backup.SystemID:
		return refuse("it belongs to another cluster (system identifier %d, and the backup has %d)", system, j.backup.SystemID)
	case version != strconv.Itoa(j.backup.Major()) && !resumed:
		return refuse("it is of PostgreSQL %s, and the backup of %d", version, j.backup.Major())
	case exists(j.Dir, incarnationName) && !resumed && !exists(j.Dir, workDir):
		return refuse("it belongs to a cluster member, and may have commits that the archive lacks. Use `holdfast reinit`. "+
			"To give up the member and those commits, stop its agent and delete %s", incarnationName)
	case isWithin(strings.TrimPrefix(j.archive.URL(), "file://"), j.Dir):
		return refuse("the archive is inside it")
	}
	return nil
}

// isWithin reports whether path is dir or below it. Both may have symbolic links, or be missing.
func isWithin(path, dir string) bool {
	want, err := os.Stat(dir)
	if real, linkErr := filepath.EvalSymlinks(path); linkErr == nil {
		path = real
	}
	for ; err == nil && filepath.IsAbs(path) && path != "/"; path = filepath.Dir(path) {
		if have, err := os.Stat(path); err == nil && os.SameFile(want, have) {
			return true
		}
	}
	return false
}

// mayReuse reports whether a directory that is not empty is this data directory's tablespace. The
// links alone never choose where a restore writes: a copied data directory has the original's.
func (j *job) mayReuse(oid uint32, dir string) bool {
	link, linkErr := os.Stat(filepath.Join(j.Dir, tablespaceLink(oid)))
	info, err := os.Stat(dir)
	interrupted := exists(dir, workDir) && (exists(j.Dir, repair.HeldDir) || !exists(j.Dir, tablespaceLink(oid)))
	entries, _ := os.ReadDir(dir)
	return (err == nil && linkErr == nil && os.SameFile(link, info) || interrupted) && !slices.ContainsFunc(entries, func(e fs.DirEntry) bool {
		return e.Name() != workDir && e.Name() != lostFound && !strings.HasPrefix(e.Name(), fmt.Sprintf("PG_%d_", j.backup.Major()))
	})
}

// otherUser returns another data directory that links to a tablespace's directory, or "". It finds
// those of running servers, and those beside this one.
func (j *job) otherUser(oid uint32, dir string) string {
	own, _ := os.Stat(j.Dir)
	space, err := os.Stat(dir)
	if err != nil {
		return ""
	}
	candidates, _ := filepath.Glob("/proc/[0-9]*/cwd")
	siblings, _ := os.ReadDir(filepath.Dir(j.Dir))
	for _, e := range siblings {
		candidates = append(candidates, filepath.Join(filepath.Dir(j.Dir), e.Name()))
	}
	for _, other := range candidates {
		link, err := os.Stat(filepath.Join(other, tablespaceLink(oid)))
		if info, _ := os.Stat(other); err == nil && os.SameFile(link, space) && !os.SameFile(info, own) {
			real, _ := filepath.EvalSymlinks(other)
			return cmp.Or(real, other)
		}
	}
	return ""
}

// releaseLinks deals with the directories that the data directory links to and the backup does not
// use. One that an earlier restore made for a tablespace is emptied, because replay may need it.
func (j *job) releaseLinks() error {
	links := []string{"pg_wal"}
	entries, _ := os.ReadDir(filepath.Join(j.Dir, "pg_tblspc"))
	for _, e := range entries {
		links = append(links, "pg_tblspc/"+e.Name())
	}
	for _, link := range links {
		target, err := j.data.Readlink(link)
		oid, _ := strconv.ParseUint(filepath.Base(link), 10, 32)
		d := j.dirs[uint32(oid)]
		switch {
		case err != nil || oid != 0 && d != nil && isWithin(target, d.Name()):
		case d == nil && target == fmt.Sprint(j.TablespacePrefix, oid) && j.mayReuse(uint32(oid), target) && j.otherUser(uint32(oid), target) == "":
			if err := emptyDir(target); err != nil {
				return err
			}
			_ = os.Remove(target) // unless it is a mount point
		default:
			j.note("%s no longer links to %s. The files there were not changed.", link, target)
		}
	}
	return nil
}

func emptyDir(dir string) error {
	entries, err := os.ReadDir(dir)
	for _, e := range entries {
		if e.Name() != lostFound && err == nil {
			err = os.RemoveAll(filepath.Join(dir, e.Name()))
		}
	}
	return err
}

// startGuard keeps every server but the restore's own, which overrides it, from starting.
const startGuard = "hba_file = '" + workDir + "/the-restore-has-not-finished'\n"

// allowReplay lets the restore's own server use the directory.
func (j *job) allowReplay(ctx context.Context) error {
	j.Progress.Report("flushing to disk", 0, 0)
	text, err := j.data.ReadFile(autoConf)
	if err == nil {
		err = j.writeFile(autoConf, append(text, startGuard...))
	}
	if err = cmp.Or(err, j.repair.Flush(ctx)); err != nil {
		return err
	}
	return repair.Unblock(j.data)
}

// endReplay blocks the directory again until commit has flushed it.
func (j *job) endReplay() error {
	if err := repair.Block(j.data); err != nil {
		return err
	}
	text, err := j.data.ReadFile(autoConf)
	if err != nil {
		return err
	}
	return j.writeFile(autoConf, bytes.TrimSuffix(text, []byte(startGuard)))
}

// abandonDelta cannot bring the former contents back, so it leaves a directory that does not start.
func (j *job) abandonDelta(cause error) error {
	if j.changed {
		return errors.Join(cause, repair.Block(j.data), fmt.Errorf("%s is partly restored and does not start: run the restore again with --delta", j.Dir))
	}
	for _, d := range j.dirs {
		if !d.resumed {
			cause = errors.Join(cause, d.RemoveAll(workDir))
		}
		d.restoreOwner()
		d.removeCreated()
	}
	return cause
}
