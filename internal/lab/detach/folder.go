package detach

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

const runFile = "run.json"

// mirrored reports whether the runner writes the file. The launcher accepts no other:
// study.yaml holds commands that `lab resume` runs on the user's machine.
func mirrored(name string) bool {
	top, _, _ := strings.Cut(name, "/")
	return fs.ValidPath(name) && slices.Contains([]string{"lab.log", "logs", "histories", "diagnoses"}, top)
}

func list(dir string) (l Listing, err error) {
	if l.Run, err = os.ReadFile(filepath.Join(dir, runFile)); err != nil {
		return l, err
	}
	l.Files = map[string]Version{}
	return l, fs.WalkDir(os.DirFS(dir), ".", func(name string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() || !mirrored(name) {
			return err
		}
		if info, err := d.Info(); err == nil { // otherwise it was just removed
			l.Files[name] = Version{info.Size(), info.ModTime().UnixNano()}
		}
		return nil
	})
}

// readChunk returns fewer than chunkSize bytes only at the end of the file.
func readChunk(name string, c Chunk) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }()
	return io.ReadAll(io.NewSectionReader(f, c.Offset, chunkSize))
}

func writeChunk(dir string, c Chunk) error {
	if c.Name != runFile && !mirrored(c.Name) {
		return fmt.Errorf("%q is not a file of a run", c.Name)
	}
	return writeAt(filepath.Join(dir, c.Name), c, 0o644)
}

// writeAt ends the file after a short chunk.
func writeAt(name string, c Chunk, perm fs.FileMode) error {
	if err := os.MkdirAll(filepath.Dir(name), 0o755); err != nil {
		return err
	}
	f, err := os.OpenFile(name, os.O_CREATE|os.O_WRONLY, perm)
	if err != nil {
		return err
	}
	if _, err = f.WriteAt(c.Data, c.Offset); err == nil && len(c.Data) < chunkSize {
		err = errors.Join(f.Truncate(c.Offset+int64(len(c.Data))), f.Sync())
	}
	return errors.Join(err, f.Close())
}

func copyChunks(c Chunk, read func(Chunk) ([]byte, error), write func(Chunk) error) error {
	for ; ; c.Offset += chunkSize {
		data, err := read(c)
		if err != nil {
			return err
		}
		if err := write(Chunk{c.Name, c.Offset, data}); err != nil || len(data) < chunkSize {
			return err
		}
	}
}

// mirror keeps the launcher's folder equal to the runner's.
type mirror struct {
	dir  string
	conn *connection

	mu   sync.Mutex
	have map[string]Version // the runner's versions of the files in dir
}

// push uploads the programs and the folder. It is called once, before the job starts.
func (m *mirror) push(ctx context.Context, programs map[string]string) error {
	for name, local := range programs {
		read := func(c Chunk) ([]byte, error) { return readChunk(local, c) }
		write := func(c Chunk) error { return send(ctx, m.conn, "WriteProgram", c) }
		if err := copyChunks(Chunk{Name: name}, read, write); err != nil {
			return err
		}
	}
	l, err := list(m.dir)
	if err != nil {
		return err
	}
	l.Files[runFile] = Version{}
	read := func(c Chunk) ([]byte, error) { return readChunk(filepath.Join(m.dir, c.Name), c) }
	write := func(c Chunk) error { return send(ctx, m.conn, "Write", c) }
	for name := range l.Files {
		if err := copyChunks(Chunk{Name: name}, read, write); err != nil {
			return err
		}
	}
	l, err = call[Listing](ctx, m.conn, "List", None{})
	m.have = l.Files
	return err
}

// pull downloads what has changed, and run.json last.
func (m *mirror) pull(ctx context.Context) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	l, err := call[Listing](ctx, m.conn, "List", None{})
	if err != nil {
		return err
	}
	read := func(c Chunk) ([]byte, error) { return call[[]byte](ctx, m.conn, "Read", c) }
	write := func(c Chunk) error { return writeChunk(m.dir, c) }
	for name, version := range l.Files {
		from, had := Chunk{Name: name}, m.have[name]
		if had == version {
			continue
		}
		if strings.HasSuffix(name, ".log") && had.Size < version.Size { // logs only grow
			from.Offset = had.Size
		}
		if err := copyChunks(from, read, write); err != nil {
			return err
		}
	}
	for name := range m.have {
		if _, kept := l.Files[name]; !kept && mirrored(name) {
			if err := os.Remove(filepath.Join(m.dir, name)); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
		}
	}
	m.have = l.Files
	return atomicfile.Write(filepath.Join(m.dir, runFile), l.Run, 0o644)
}
