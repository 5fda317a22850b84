package dbfile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// Litestream needs a checkpointed WAL to resume, but SQLite would apply it to any file that is put
// at the database's path. Between two runs it therefore waits in another directory.
// The database must not be open in this process.

// ParkWAL moves the WAL into dir and leaves an empty one, if the file has all its commits and no connection.
func ParkWAL(path, dir string) error {
	return whileClosed(path, func(file *os.File) error {
		if !hasWALPages(file, path+"-wal", WALPosition{}) {
			return nil
		}
		sealed, err := seal(file, path)
		if err != nil {
			return err
		}
		if err := file.Sync(); err != nil {
			return err
		}
		if err := os.Truncate(path+"-shm", 0); err != nil && !errors.Is(err, fs.ErrNotExist) { // it would speak for the next file too
			return err
		}
		if err := os.Rename(path+"-wal", parkedPath(dir, sealed.info)); err != nil {
			return err
		}
		if err := os.WriteFile(path+"-wal", nil, 0o600); err != nil { // a reader that cannot create files needs one
			return err
		}
		if err := copyAccess(sealed.info, path+"-wal"); err != nil {
			return err
		}
		return atomicfile.SyncDir(filepath.Dir(path))
	})
}

// ReturnWAL undoes ParkWAL, if the file has not been written since and has no connection.
func ReturnWAL(path, dir string) error {
	return whileClosed(path, func(file *os.File) error {
		info, err := file.Stat()
		if err != nil {
			return err
		}
		current, err := os.Stat(path + "-wal")
		noCommits := errors.Is(err, fs.ErrNotExist) || err == nil && current.Size() == 0
		parked := parkedPath(dir, info)
		if !noCommits || !hasWALPages(file, parked, WALPosition{}) {
			return nil
		}
		if err := copyAccess(info, parked); err != nil {
			return err
		}
		_ = os.Remove(path + "-shm") // SQLite rebuilds it in any case
		if err := os.Rename(parked, path+"-wal"); err != nil {
			return err
		}
		return atomicfile.SyncDir(filepath.Dir(path))
	})
}

func parkedPath(dir string, sealed os.FileInfo) string {
	return filepath.Join(dir, fmt.Sprintf("v1-%d-%d", inode(sealed), sealed.ModTime().UnixNano()))
}

// copyAccess gives a WAL the database's mode and, where that is allowed, its owner, as SQLite does.
func copyAccess(database os.FileInfo, wal string) error {
	owner := database.Sys().(*syscall.Stat_t)
	_ = os.Chown(wal, int(owner.Uid), int(owner.Gid))
	return os.Chmod(wal, database.Mode().Perm())
}

// whileClosed runs f under SQLite's exclusive lock. It does nothing if the file is missing or in use.
func whileClosed(path string, f func(*os.File) error) error {
	file, err := os.OpenFile(path, os.O_RDWR, 0)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	defer file.Close()
	if err := lock(file, unix.F_WRLCK, pendingByte, 2+sharedSize); isBusy(err) {
		return nil
	} else if err != nil {
		return fmt.Errorf("lock %s: %w", path, err)
	}
	return f(file)
}
