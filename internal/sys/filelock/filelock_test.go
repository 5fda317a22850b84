package filelock

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

func TestLockExcludesUntilReleased(t *testing.T) {
	dir := t.TempDir()
	for path, try := range map[string]func(string) (*os.File, error){
		dir:                        TryDir,
		filepath.Join(dir, "lock"): func(path string) (*os.File, error) { return TryFile(path, 0o600) },
	} {
		for _, release := range []func(*os.File) error{(*os.File).Close, Unlock} {
			held, err := try(path)
			if err != nil {
				t.Fatal(err)
			}
			if _, err := try(path); !errors.Is(err, ErrLocked) {
				t.Errorf("a second lock of %s: %v", path, err)
			}
			if err := release(held); err != nil {
				t.Fatal(err)
			}
		}
		last, err := try(path)
		if err != nil {
			t.Fatal(err)
		}
		_ = last.Close()
	}
}
