package dbfile

import (
	"os"
	"path/filepath"
	"testing"
)

func TestIndexOfAnUnknownFormIsRefused(t *testing.T) {
	for name, changed := range map[string]int{"as SQLite writes it": -1, "another version": 0, "another layout": indexPages} {
		index, err := os.Create(filepath.Join(t.TempDir(), "app.db-shm"))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = index.Close() })
		if err := resetIndex(index); err != nil {
			t.Fatal(err)
		}
		for _, start := range []int{0, indexHeaderSize} {
			if changed >= 0 {
				_, _ = index.WriteAt([]byte{0xff}, int64(start+changed))
			}
		}
		if _, err := readIndexHeader(index); (err != nil) != (changed >= 0) {
			t.Errorf("%s: %v", name, err)
		}
	}
}
