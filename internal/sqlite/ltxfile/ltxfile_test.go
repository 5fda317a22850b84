package ltxfile

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"testing"
	"testing/iotest"

	"github.com/superfly/ltx"
)

// snapshot encodes a database of random pages.
func snapshot(t testing.TB, pages uint32) (file, database []byte) {
	var out bytes.Buffer
	enc, err := ltx.NewEncoder(&out)
	err = errors.Join(err, enc.EncodeHeader(ltx.Header{Version: ltx.Version, Flags: ltx.HeaderFlagNoChecksum, PageSize: 512, Commit: pages, MinTXID: 1, MaxTXID: 3}))
	database = make([]byte, 512*pages)
	_, _ = rand.NewChaCha8([32]byte{}).Read(database)
	for n := range pages {
		err = errors.Join(err, enc.EncodePage(ltx.PageHeader{Pgno: n + 1}, database[512*n:][:512]))
	}
	if err = errors.Join(err, enc.Close()); err != nil {
		t.Fatal(err)
	}
	return out.Bytes(), database
}

func TestReadsWhatTheLibraryWrites(t *testing.T) {
	for _, pages := range []uint32{1, 20000} { // the larger page index exceeds the buffer
		file, want := snapshot(t, pages)
		var got []byte
		_, err := Read(bytes.NewReader(file), 1, 3, func(_ *ltx.Header, _ uint32, page []byte) error {
			got = append(got, page...)
			return nil
		})
		if err != nil || !bytes.Equal(got, want) {
			t.Errorf("%d pages: %v", pages, err)
		}
	}
}

func TestEveryCutAndChangeIsDamage(t *testing.T) {
	file, _ := snapshot(t, 2)
	for i := range file {
		changed := bytes.Clone(file)
		changed[i] ^= 0x10
		for _, data := range [][]byte{file[:i], changed} {
			if _, err := Read(bytes.NewReader(data), 1, 3, nil); !errors.Is(err, ErrDamaged) {
				t.Fatalf("byte %d of %d: %v", i, len(data), err)
			}
		}
		broken := io.MultiReader(bytes.NewReader(file[:i]), iotest.ErrReader(io.ErrUnexpectedEOF))
		if _, err := Read(broken, 1, 3, nil); err == nil || errors.Is(err, ErrDamaged) {
			t.Fatalf("a download that breaks at byte %d: %v", i, err)
		}
	}
}

func FuzzRead(f *testing.F) {
	file, _ := snapshot(f, 2)
	f.Add(file)
	f.Fuzz(func(t *testing.T, data []byte) {
		if _, err := Read(bytes.NewReader(data), 1, 3, nil); err != nil && !errors.Is(err, ErrDamaged) {
			t.Error(err)
		}
	})
}
