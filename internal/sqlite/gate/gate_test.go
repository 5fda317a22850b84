package gate

import (
	"bytes"
	"encoding/binary"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"golang.org/x/sys/unix"
)

func create(t *testing.T, name string) *os.File {
	file, err := os.Create(filepath.Join(t.TempDir(), name))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = file.Close() })
	return file
}

func TestFilterTrapsOnlyPossibleCommits(t *testing.T) {
	type write struct {
		size, offset int64
		vectored     bool
	}
	const frame, far = 4120, 1_100_000 * 4120 // beyond 4 GiB
	want := map[write]bool{
		{4096, 56, false}: true, {4096, 56 + 1000*frame, false}: true, {512, 56 + 536, false}: true, {65536, 56 + 3*65560, false}: true,
		{24, 32, false}: true, {24, 32 + 7*frame, false}: true, {24, 32 + 3*65560, false}: true,
		{frame, 32 + 7*frame, false}: true, {3 * frame, 32 + 7*frame, false}: true,
		{4096, 56 + far, false}: true, {24, 32 + far, false}: true, {4096, 64 + far, false}: false, {4096, 1 << 32, false}: false,
		{4096, 0, false}: true, {4096, 0, true}: true,
		{frame, 32 + 7*frame, true}: true, {4096, 56 + far, true}: true, {4096, 4096, true}: false, {24, 33, true}: false,
		{32, 0, false}: false, {24, 40, false}: false, {4096, 4096, false}: false, {4096, 57, false}: false, {3000, 56, false}: false,
		{256, 56, false}: false, {131072, 56, false}: false, {4096, 32 + frame, false}: false,
	}
	file := create(t, "file")
	var trapped sync.Map
	err := Start(func(g *Gate) {
		defer g.Listener.Close()
		go func() {
			for n, err := g.receive(); err == nil; n, err = g.receive() {
				c := caller{g, n}
				if _, size, err := c.buffers(); err == nil {
					trapped.Store(write{size, int64(n.arguments[3]), c.isVectored()}, true)
				}
				g.release(n)
			}
			g.sieve.close()
		}()
		for w := range want {
			data := make([]byte, w.size)
			var err error
			if w.vectored {
				_, err = unix.Pwritev(int(file.Fd()), [][]byte{data[:8], data[8:]}, w.offset)
			} else {
				_, err = file.WriteAt(data, w.offset)
			}
			if err != nil {
				t.Error(err)
			}
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	for w, traps := range want {
		if _, got := trapped.Load(w); got != traps {
			t.Errorf("%+v was trapped: %t", w, got)
		}
	}
}

func TestRelayPassesOnOnlyCommitsAndFirstFrames(t *testing.T) {
	const page, salt = 4096, 7
	file, other := create(t, "app.db-wal"), create(t, "app.db")
	id, _ := IdentifyFile(file.Name())
	near, far := net.Pipe()
	relayed := make(chan int64, 20)
	go ServeRelay(far, func(w Write) bool {
		isWritten := len(w.Data) == frameHeader || bytes.Equal(w.Data, bytes.Repeat([]byte{'x'}, page))
		if w.File != id || w.Path != file.Name() || !isWritten || !w.Relayed || w.Problem != "" {
			t.Errorf("the write at %d is to %s: %s", w.Offset, w.Path, w.Problem)
		}
		relayed <- (w.Offset - walHeader) / (page + frameHeader)
		return true
	})
	put := func(file *os.File, data []byte, offset int64) {
		if _, err := file.WriteAt(data, offset); err != nil {
			t.Error(err)
		}
	}
	put(file, binary.BigEndian.AppendUint64(make([]byte, 16), salt), 0)
	err := Start(func(g *Gate) {
		defer g.Listener.Close()
		defer func() { _ = near.Close() }()
		go g.Relay(near)
		for frame, h := range []struct{ pages, salt byte }{{0, salt}, {0, salt}, {0, 0}, {7, salt}, {7, salt - 1}, {9, 0}} {
			offset := int64(walHeader + frame*(page+frameHeader))
			for _, file := range []*os.File{file, other} {
				put(file, []byte{7: h.pages, 15: h.salt, frameHeader - 1: 0}, offset)
				put(file, bytes.Repeat([]byte{'x'}, page), offset+frameHeader)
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
	if !slices.Equal(got, []int64{0, 0, 3, 3, 5, 5}) {
		t.Errorf("the frames %v were relayed", got)
	}
}
