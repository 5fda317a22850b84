package gate

import (
	"bytes"
	"errors"
	"net"
	"os"
	"path/filepath"
	"slices"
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

func TestRelayPassesOnOnlyCommitsAndFirstFrames(t *testing.T) {
	const page = 4096
	file, err := os.Create(filepath.Join(t.TempDir(), "wal"))
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	near, far := net.Pipe()
	relayed := make(chan int64, 10)
	go ServeRelay(far, func(w Write) bool {
		relayed <- (w.Offset - firstPage) / (page + frameHeader)
		return true
	})
	err = Start(func(g *Gate) {
		defer g.Listener.Close()
		defer func() { _ = near.Close() }()
		go g.Relay(near)
		for frame, pages := range []byte{0, 0, 0, 7, 0, 9} {
			offset := int64(firstPage + frame*(page+frameHeader))
			_, headerErr := file.WriteAt([]byte{7: pages, frameHeader - 1: 0}, offset-frameHeader)
			_, pageErr := file.WriteAt(make([]byte, page), offset)
			if err := errors.Join(headerErr, pageErr); err != nil {
				t.Error(err)
			}
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	var got []int64
	for len(relayed) > 0 {
		got = append(got, <-relayed)
	}
	if !slices.Equal(got, []int64{0, 3, 5}) {
		t.Errorf("the frames %v were relayed", got)
	}
}
