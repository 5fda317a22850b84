package sqlite

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"time"
)

// keepIndex is the part of an application that works like a search engine and like git. Each step writes a segment, names that
// in a file which stays open and in one that it replaces through a lock file, and deletes the last segment. A few segments are large.
// At its start, it reports each file that names a missing segment, or one that is partial.
func keepIndex(dir, faults string) {
	var n int
	for _, name := range []string{"index/root", "refs/main"} {
		named, err := checkIndex(dir, name)
		if err != nil {
			_ = appendLine(faults, fmt.Sprintf("%s in %s: %v", name, dir, err))
		}
		n = max(n, named)
		_ = os.MkdirAll(filepath.Dir(filepath.Join(dir, name)), 0o755) // the steps fail too
	}
	root, err := os.OpenFile(filepath.Join(dir, "index/root"), os.O_RDWR|os.O_CREATE, 0o644)
	for last := n; err == nil; time.Sleep(100 * time.Millisecond) {
		n++
		if stepIndex(dir, root, n) == nil { // a full disk fails it
			for ; last < n; last++ {
				_ = os.Remove(filepath.Join(dir, "index", fmt.Sprint(last)))
			}
		}
	}
}

func segment(n int) []byte {
	if n%40 == 0 {
		return bytes.Repeat(fmt.Appendf(nil, "%8d", n), 200_000)
	}
	return fmt.Appendf(nil, "%8d", n)
}

func stepIndex(dir string, root *os.File, n int) error {
	path, ref := filepath.Join(dir, "index", fmt.Sprint(n)), filepath.Join(dir, "refs/main")
	if err := os.WriteFile(path+".tmp", segment(n), 0o644); err != nil {
		return errors.Join(err, os.Remove(path+".tmp"))
	}
	if err := os.Rename(path+".tmp", path); err != nil {
		return err
	}
	if _, err := root.WriteAt(fmt.Appendf(nil, "%8d", n), 0); err != nil {
		return err
	}
	if err := os.WriteFile(ref+".lock", fmt.Appendf(nil, "%8d", n), 0o644); err != nil {
		return err
	}
	return os.Rename(ref+".lock", ref)
}

// checkIndex returns the segment that a file names.
func checkIndex(dir, name string) (int, error) {
	text, _ := os.ReadFile(filepath.Join(dir, name))
	if len(text) == 0 { // no step has ended yet
		return 0, nil
	}
	n, err := strconv.Atoi(string(bytes.TrimSpace(text)))
	if err != nil {
		return 0, err
	}
	contents, err := os.ReadFile(filepath.Join(dir, "index", fmt.Sprint(n)))
	if err == nil && !bytes.Equal(contents, segment(n)) {
		err = fmt.Errorf("segment %d has %d bytes", n, len(contents))
	}
	return n, err
}

// withIndex has the application of a directory run keepIndex too. The test fails if a start finds a state that no crash leaves.
func (f *fleet) withIndex() *fleet {
	if len(f.files) == 1 {
		return f
	}
	faults := filepath.Join(f.TempDir(), "faults")
	f.env = append(f.env, "INDEX_FAULTS="+faults)
	f.Cleanup(func() {
		if found, _ := os.ReadFile(faults); len(found) > 0 {
			f.Errorf("the application has started on a broken directory:\n%s", found)
		}
	})
	return f
}
