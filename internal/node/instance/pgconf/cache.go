package pgconf

import (
	"errors"
	"io/fs"
	"os"
	"reflect"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
)

// Cache is for periodic checks of the configuration. Every call looks at each file, but reads
// and parses them only after a change. Its results are shared and must not be modified.
type Cache struct {
	last atomic.Pointer[Parsed] // no lock, which a hung disk would hold
}

// Read returns what Read(en, next) would.
func (cc *Cache) Read(en *pgenv.Env, next *Config) *Parsed {
	if c := cc.last.Load(); c != nil && sameOwn(c.next, next) && en.User.As(c.stamps.verify) == nil {
		return c
	}
	c := Read(en, next)
	cc.last.Store(c)
	return c
}

func sameOwn(a, b *Config) bool {
	return a == b || a != nil && b != nil && reflect.DeepEqual(a.UserConfig(), b.UserConfig())
}

// fileStamp changes with a file's content, owner or mode, and with a directory's entries. No user
// can set the status change time back. The zero value is a missing file.
type fileStamp struct {
	device, inode uint64
	size          int64
	changed       syscall.Timespec
}

// stampResolution exceeds that of file systems' timestamps. A file that is younger could change
// again and keep its stamp.
const stampResolution = 2 * time.Second

// stampsMaxAge covers the changes that leave no stamp, such as a write through a memory mapping.
const stampsMaxAge = time.Minute

// fileStamps tells whether reading some files again could give another result.
type fileStamps struct {
	began     time.Time
	byPath    map[string]fileStamp
	uncertain bool // a file was too young, or an error may not recur
}

func newFileStamps() fileStamps {
	return fileStamps{began: time.Now(), byPath: map[string]fileStamp{}}
}

// stat is os.Stat for a file that is about to be read.
func (s *fileStamps) stat(path string) (fs.FileInfo, error) {
	info, err := os.Stat(path)
	s.noteError(err)
	stamp := stampOf(info)
	s.byPath[path] = stamp
	s.uncertain = s.uncertain || s.began.Sub(time.Unix(stamp.changed.Unix())) < stampResolution
	return info, err
}

func (s *fileStamps) noteError(err error) {
	s.uncertain = s.uncertain || err != nil && !errors.Is(err, fs.ErrNotExist)
}

var errFilesChanged = errors.New("the files may have changed")

// verify returns nil if no file has changed.
func (s *fileStamps) verify() error {
	if s.uncertain || time.Since(s.began) > stampsMaxAge {
		return errFilesChanged
	}
	for path, stamp := range s.byPath {
		if info, err := os.Stat(path); err != nil && !errors.Is(err, fs.ErrNotExist) || stampOf(info) != stamp {
			return errFilesChanged
		}
	}
	return nil
}

func stampOf(info fs.FileInfo) fileStamp {
	if info != nil {
		if st, ok := info.Sys().(*syscall.Stat_t); ok {
			return fileStamp{st.Dev, st.Ino, st.Size, st.Ctim}
		}
	}
	return fileStamp{}
}
