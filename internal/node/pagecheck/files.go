package pagecheck

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
	"github.com/holdfast-db/holdfast/internal/sys/uncached"
)

// chunkBlocks is the number of blocks that are read at once. It divides segmentBlocks.
const chunkBlocks = 128

var forkFile = regexp.MustCompile(`^((?:global|base/(\d{1,10})|pg_tblspc/(\d{1,10})/PG_\d+_\d+/(\d{1,10}))/(\d{1,10})(_fsm|_vm|_init)?)(?:\.(\d{1,5}))?$`)

// parseFile returns the fork and the first block of a relation's file. It rejects other paths.
func parseFile(path string) (f api.Fork, first uint32, ok bool) {
	m := forkFile.FindStringSubmatch(path)
	if m == nil {
		return "", 0, false
	}
	segment, _ := strconv.ParseUint("0"+m[7], 10, 32)
	return api.Fork(m[1]), uint32(segment) * segmentBlocks, segment < 1<<32/segmentBlocks
}

func validFork(f api.Fork) bool {
	parsed, _, ok := parseFile(string(f))
	return ok && parsed == f
}

// forkIDs returns the OIDs in a valid fork's path. The database of a shared catalog is 0.
func forkIDs(f api.Fork) (database, tablespace, filenode uint32) {
	m := forkFile.FindStringSubmatch(string(f))
	oid := func(text string) uint32 {
		n, _ := strconv.ParseUint("0"+text, 10, 32)
		return uint32(n)
	}
	if m[2]+m[4] == "" {
		return 0, globalTablespace, oid(m[5])
	}
	return oid(m[2] + m[4]), cmp.Or(oid(m[3]), defaultTablespace), oid(m[5])
}

const defaultTablespace, globalTablespace = 1663, 1664

// mainFork returns the relation's main fork.
func mainFork(f api.Fork) api.Fork {
	dir, name := filepath.Split(string(f))
	name, _, _ = strings.Cut(name, "_")
	return api.Fork(dir + name)
}

func isMainFork(f api.Fork) bool { return f == mainFork(f) }

// isMapFork reports whether f is a free space map or a visibility map. Members differ in those, and
// PostgreSQL rebuilds a zeroed page of them.
func isMapFork(f api.Fork) bool {
	return strings.HasSuffix(string(f), "_fsm") || strings.HasSuffix(string(f), "_vm")
}

// dataDir reads a data directory with the permissions of the Postgres user.
type dataDir struct {
	path string
	as   func(func() error) error
}

func (d dataDir) file(f api.Fork, block uint32) string {
	if block < segmentBlocks {
		return filepath.Join(d.path, string(f))
	}
	return fmt.Sprintf("%s/%s.%d", d.path, f, block/segmentBlocks)
}

// forks returns the size of every fork that has a file.
func (d dataDir) forks(version string) (sizes map[api.Fork]int64, err error) {
	sizes = map[api.Fork]int64{}
	err = d.as(func() error {
		dirs := []string{"global"}
		for _, pattern := range []string{"base/*", "pg_tblspc/*/" + version + "/*"} {
			found, _ := fs.Glob(os.DirFS(d.path), pattern) // the catalog reveals what this misses
			dirs = append(dirs, found...)
		}
		for _, dir := range dirs {
			entries, err := os.ReadDir(filepath.Join(d.path, dir))
			if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, syscall.ENOTDIR) {
				return fmt.Errorf("list the relation files: %w", err)
			}
			for _, e := range entries {
				if f, _, ok := parseFile(dir + "/" + e.Name()); ok {
					if info, err := e.Info(); err == nil {
						sizes[f] += info.Size()
					}
				}
			}
		}
		return nil
	})
	return sizes, err
}

// chunk is up to chunkBlocks blocks of one fork on one member.
type chunk struct {
	Pages []api.Page `json:"pages,omitempty"` // later ones are absent
	// NoFile means that the fork's first file is missing.
	NoFile bool `json:"no_file,omitempty"`
	// Unlogged means that the relation has an init fork, so members do not share its pages.
	Unlogged bool   `json:"unlogged,omitempty"`
	Data     []byte `json:"data,omitempty"` // on request
}

func (c chunk) page(i int) api.Page {
	if i < len(c.Pages) {
		return c.Pages[i]
	}
	return api.Page{}
}

// buffers are aligned for direct I/O.
var buffers = sync.Pool{New: func() any {
	return (*[chunkBlocks * pageSize]byte)(uncached.Buffer(chunkBlocks * pageSize))
}}

// read summarizes the chunk that starts at first, a multiple of chunkBlocks. It must run within d.as.
func (d dataDir) read(f api.Fork, first uint32, checksums, withData bool) (chunk, error) {
	_, err := os.Stat(d.file(f+"_init", 0))
	unlogged := err == nil
	c, err := d.readFile(f, first, checksums, withData)
	if err != nil {
		return c, err
	}
	c.Unlogged = unlogged
	c.markCutOff(d, f, first)
	return c, nil
}

// withSeveralFiles returns the forks of a directory that have an init fork or a second segment.
// For all others, readFile does what read does. It must run within d.as.
func (d dataDir) withSeveralFiles(dir string) (map[api.Fork]bool, error) {
	file, err := os.Open(filepath.Join(d.path, dir))
	if err != nil {
		return nil, err
	}
	defer file.Close()
	names, err := file.Readdirnames(0)
	found := map[api.Fork]bool{}
	for _, name := range names {
		base, _, isSegment := strings.Cut(name, ".")
		base, isInit := strings.CutSuffix(base, "_init")
		if isSegment || isInit {
			found[api.Fork(dir+"/"+base)] = true
		}
	}
	return found, err
}

// readFile is the part of read that looks only at the chunk's own file.
func (d dataDir) readFile(f api.Fork, first uint32, checksums, withData bool) (c chunk, err error) {
	buf := buffers.Get().(*[chunkBlocks * pageSize]byte)
	defer buffers.Put(buf)
	file, err := uncached.Open(d.file(f, first))
	if errors.Is(err, fs.ErrNotExist) {
		c.NoFile = first == 0
		return c, nil
	} else if err != nil {
		return c, err
	}
	defer file.Close()
	offset := int64(first%segmentBlocks) * pageSize
	n, failed := readBlocks(file, buf[:], offset)
	for i := 0; (i+1)*pageSize <= n; i++ {
		p := api.Page{State: unreadable}
		if !failed[i] {
			p = summarize(buf[i*pageSize:][:pageSize], first+uint32(i), checksums)
		}
		c.Pages = append(c.Pages, p)
	}
	if withData {
		c.Data = append(c.Data, buf[:n-n%pageSize]...)
	}
	if rest := buf[n-n%pageSize : n]; string(rest) != string(zeroPage[:len(rest)]) { // a full disk leaves zeros
		c.Pages = append(c.Pages, api.Page{State: cutOff})
	}
	return c, nil
}

// visible reports which blocks of the chunk at first the visibility map calls all-visible. Such a
// block exists and is not zeroed. A map that cannot be read says nothing. It must run within d.as.
func (d dataDir) visible(f api.Fork, first uint32, checksums bool) (set [chunkBlocks]bool) {
	const perPage = (pageSize - headerSize) * 4
	start := first / perPage &^ (chunkBlocks - 1)
	c, _ := d.readFile(f+"_vm", start, checksums, true)
	for i := range set {
		block := first + uint32(i)
		if n := int(block/perPage - start); c.page(n).State == valid {
			set[i] = c.Data[n*pageSize+headerSize+int(block%perPage/4)]>>(block%4*2)&1 != 0
		}
	}
	return set
}

// markCutOff fills a short chunk if the fork's next file has data.
func (c *chunk) markCutOff(d dataDir, f api.Fork, first uint32) {
	if len(c.Pages) == chunkBlocks {
		return
	}
	if next, err := os.Stat(d.file(f, first+segmentBlocks)); err == nil && next.Size() > 0 {
		for len(c.Pages) < chunkBlocks {
			c.Pages = append(c.Pages, api.Page{State: cutOff})
		}
	}
}

// readBlocks fills buf, and returns the number of bytes and the blocks that the disk cannot read.
func readBlocks(file *os.File, buf []byte, offset int64) (n int, failed [chunkBlocks]bool) {
	info, err := file.Stat()
	if err == nil && info.Size() <= offset {
		return 0, failed
	}
	if err == nil { // direct I/O would clear the rest of the buffer
		blocks := (info.Size() - offset + pageSize - 1) / pageSize
		buf = buf[:min(int64(len(buf)), blocks*pageSize)]
	}
	n, err = uncached.ReadAt(file, buf, offset)
	if err == nil {
		return n, failed
	}
	for n = 0; n < len(buf) && info != nil && offset+int64(n+pageSize) <= info.Size(); n += pageSize {
		_, err := file.ReadAt(buf[n:n+pageSize], offset+int64(n))
		failed[n/pageSize] = err != nil
	}
	return n, failed
}

// write stores blocks of the chunk at first durably. Postgres must be stopped.
func (d dataDir) write(f api.Fork, blocks map[uint32][]byte, first uint32) error {
	return d.as(func() error {
		path := d.file(f, first)
		if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
			return err
		}
		file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
		if err != nil {
			return err
		}
		for block, data := range blocks {
			if _, err := file.WriteAt(data, int64(block%segmentBlocks)*pageSize); err != nil {
				return errors.Join(err, file.Close())
			}
		}
		return errors.Join(file.Sync(), file.Close(), atomicfile.SyncDir(filepath.Dir(path)))
	})
}
