package atomicfile

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"
)

func TestFailedWriteKeepsLastContent(t *testing.T) {
	for _, o := range []Options{{}, {NoSync: true}, {Owner: &Owner{os.Getuid(), os.Getgid()}}} {
		dir := t.TempDir()
		path := filepath.Join(dir, "file")
		if err := errors.Join(Write(path, []byte("first"), 0o600), o.Write(path, []byte("last"), 0o640)); err != nil {
			t.Fatal(err)
		}
		err := o.WriteFunc(path, 0o600, func(w io.Writer) error {
			_, _ = io.WriteString(w, "partial")
			return io.ErrShortWrite
		})
		if !errors.Is(err, io.ErrShortWrite) {
			t.Errorf("%+v: error = %v", o, err)
		}
		if got, err := os.ReadFile(path); string(got) != "last" {
			t.Errorf("%+v: content = %q, %v", o, got, err)
		}
		if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o640 {
			t.Errorf("%+v: stat = %v, %v", o, info, err)
		}
		if entries, _ := os.ReadDir(dir); len(entries) != 1 {
			t.Errorf("%+v: temporary file left behind: %v", o, entries)
		}
	}
}
