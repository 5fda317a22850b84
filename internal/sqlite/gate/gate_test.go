package gate

import (
	"bytes"
	"os"
	"path/filepath"
	"sync"
	"testing"
)

func TestFilterHoldsOnlyPossibleCommits(t *testing.T) {
	type write struct{ size, offset int64 }
	want := map[write]bool{
		{4096, 56}: true, {4096, 56 + 1000*4120}: true, {512, 56 + 536}: true, {65536, 56 + 3*65560}: true,
		{4096, 56 + 1_100_000*4120}: true, // beyond 4 GiB
		{4096, 0}:                   true,
		{24, 32}:                    false, {32, 0}: false, {4096, 4096}: false, {4096, 57}: false, {3000, 56}: false, {256, 56}: false, {131072, 56}: false,
	}
	file, err := os.Create(filepath.Join(t.TempDir(), "file"))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	id, _ := IdentifyFile(file.Name())
	var held sync.Map
	err = Start(func(g *Gate) {
		defer g.Listener.Close()
		go g.Serve(func(w Write) bool {
			r, err := inspectAll(w)
			if err != nil || r.File != id || r.Path != file.Name() || !bytes.Equal(r.Data, bytes.Repeat([]byte{'x'}, int(w.Size))) {
				t.Errorf("the write at %d is to %s: %v", w.Offset, r.Path, err)
			}
			held.Store(write{w.Size, w.Offset}, true)
			return true
		})
		for w := range want {
			if _, err := file.WriteAt(bytes.Repeat([]byte{'x'}, int(w.size)), w.offset); err != nil {
				t.Error(err)
			}
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	for w, holds := range want {
		if _, got := held.Load(w); got != holds {
			t.Errorf("%+v was held: %t", w, got)
		}
	}
}
