package backup

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/archive/restore"
	"github.com/holdfast-db/holdfast/internal/node/instance/restored"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// The purposes of scratch directories.
const forVerify, forUndo = "verify", "undo"

// scratchIn returns the place of a scratch copy. The name is fixed so that the next agent finds it.
func (s *Service) scratchIn(dir, purpose string) string {
	return filepath.Join(dir, fmt.Sprintf("holdfast-%s-%.8s-%s", purpose, s.Owner, s.Self))
}

// withScratch gives f a new directory, in which it needs at least so many bytes. It ends f's context
// before the directory leaves Postgres short of space.
func (s *Service) withScratch(ctx context.Context, scratch string, need int64, f func(context.Context) error) error {
	if err := os.RemoveAll(scratch); err != nil {
		return fmt.Errorf("archive.verify_dir: %w", err)
	}
	if err := os.Mkdir(scratch, 0o755); err != nil {
		return fmt.Errorf("archive.verify_dir: %w", err)
	}
	defer func() { _ = os.RemoveAll(scratch) }()
	if err := os.Chmod(scratch, 0o755); err != nil { // for the Postgres user, whatever the umask
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if s.scratchIsShared(scratch) {
		if err := s.checkScratchSpace(scratch, need); err != nil {
			return err
		}
		go func() { // replay can grow the copy far beyond the backup's size
			for wait.Sleep(ctx, 100*time.Millisecond) {
				if err := s.checkScratchSpace(scratch, 0); err != nil {
					cancel(err)
				}
			}
		}()
	}
	err := f(ctx)
	return cmp.Or(context.Cause(ctx), err)
}

// Site is what another process needs to restore copies on this member.
type Site struct {
	Archive        archive.Options
	Cluster        string
	Dir            string
	BinDir, OSUser string
}

// RestoreOptions leave the member's Postgres its memory and some CPUs.
func (s Site) RestoreOptions() restore.Options {
	return restore.Options{BinDir: s.BinDir, OSUser: s.OSUser, Jobs: jobCPUs(), Settings: besideServer}
}

// WithUndoScratch gives f a directory in archive.verify_dir, like a trial restore. The caller runs one at a time.
func (s *Service) WithUndoScratch(ctx context.Context, f func(context.Context, Site) error) error {
	c, _ := s.current()
	if c.URL == "" {
		return ErrNotConfigured
	}
	s.removeOldScratch()
	site := Site{Archive: archiveOptions(c.Archive), Cluster: s.Cluster, Dir: s.scratchIn(c.policy.VerifyDir, forUndo), BinDir: s.BinDir, OSUser: s.OSUser}
	return s.withScratch(ctx, site.Dir, 0, func(ctx context.Context) error { return f(ctx, site) })
}

// scratchIsShared reports whether filling dir would harm this member.
func (s *Service) scratchIsShared(dir string) bool {
	return s.InPod || sameFileSystem(dir, s.DataDir) || sameFileSystem(dir, s.walDir())
}

// checkScratchSpace fails if writing need more bytes to dir would leave Postgres short of space.
func (s *Service) checkScratchSpace(dir string, need int64) error {
	var fs syscall.Statfs_t
	if err := syscall.Statfs(dir, &fs); err != nil {
		return fmt.Errorf("archive.verify_dir: %w", err)
	}
	free, size := fs.Bavail*uint64(fs.Bsize), fs.Blocks*uint64(fs.Bsize)
	if reserve := scratchReserve(size, s.InPod); free < reserve+uint64(need) {
		return fmt.Errorf("%w: a restored copy would leave less than %d MB free; set archive.verify_dir to another disk", restore.ErrNoSpace, reserve>>20)
	}
	return nil
}

// scratchReserve returns the bytes that must stay free on a file system of this size.
func scratchReserve(size uint64, inPod bool) uint64 {
	reserve := min(max(1<<30, size/20), size/4)
	if inPod {
		return max(reserve, uint64(restored.PodReserve(int64(size))))
	}
	return reserve
}
