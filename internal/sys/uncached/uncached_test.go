package uncached

import (
	"bytes"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
)

// Direct and cached writes alternate, also on the same bytes.
func TestWritesAreReadBack(t *testing.T) {
	const size = 2<<20 + 100
	name := filepath.Join(t.TempDir(), "file")
	file, err := os.Create(name)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	w, want, buf, random := Writer{File: file}, make([]byte, size), Buffer(size), rand.NewChaCha8([32]byte{})
	for _, run := range [][2]int{{8192, 8192}, {0, 1 << 20}, {4096, 100}, {1 << 20, 1<<20 + 100}, {1 << 19, 1 << 20}, {3, 1 << 18}} {
		data := buf[:run[1]]
		_, _ = random.Read(data)
		copy(want[run[0]:], data)
		if _, err := w.WriteAt(data, int64(run[0])); err != nil {
			t.Fatal(err)
		}
	}
	r, err := Open(name)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	got := Buffer(3 << 20)
	if n, err := ReadAt(r, got, 0); err != nil || !bytes.Equal(got[:n], want) {
		t.Errorf("read %d bytes of %d, or other ones: %v", n, size, err)
	}
}
