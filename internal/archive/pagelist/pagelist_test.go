package pagelist

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

type files map[string][]byte

// backUp returns the streams of a backup. Without a parent it stores every page.
func backUp(t *rapid.T, now files, parent *Table) (contents, hashes []byte) {
	var c, h bytes.Buffer
	pages, sums, hasher := NewWriter(&c, Contents), NewWriter(&h, Hashes), NewHasher([]byte("key"))
	for _, name := range rapid.Permutation(slices.Sorted(maps.Keys(now))).Draw(t, "order") {
		e := Entry{Path: Path{7, name}, Size: int64(len(now[name]))}
		pages.Begin(e)
		sums.Begin(e)
		unchanged := parent.Compare(e.Path)
		for n, page := range slices.Collect(slices.Chunk(now[name], PageSize)) {
			if same, err := unchanged(hasher.Hash(page)); err != nil {
				t.Fatal(err)
			} else if !same {
				_, _ = pages.Page(int64(n), page), sums.Page(int64(n), hasher.Hash(page))
			}
		}
	}
	if err := errors.Join(pages.Close(), sums.Close()); err != nil {
		t.Fatal(err)
	}
	return c.Bytes(), h.Bytes()
}

type memoryFile []byte

func (m memoryFile) WriteAt(p []byte, offset int64) (int, error) { return copy(m[offset:], p), nil }

// assemble restores a chain, which is newest first, and counts the bytes that it writes.
func assemble(chain [][]byte) (restored files, written int, err error) {
	var a Assembly
	restored = files{}
	for i, stream := range chain {
		err = errors.Join(err, Read(bytes.NewReader(stream), Contents, func(e Entry, pages Source) error {
			if i == 0 {
				_, _ = a.Add(e)
				restored[e.Name] = make([]byte, e.Size)
			}
			if f := a.File(e.Path); f != nil {
				return f.Fill(memoryFile(restored[e.Name]), Contents, pages, make([]byte, 3*PageSize), func(n int) { written += n })
			}
			return nil
		}))
	}
	return restored, written, errors.Join(err, a.Check())
}

// Files appear, vanish, return, shrink, grow and go back to earlier contents.
func TestChainsRestoreEveryBackup(t *testing.T) {
	dir := t.TempDir()
	rapid.Check(t, func(t *rapid.T) {
		var contents, hashes [][]byte
		for range rapid.IntRange(1, 6).Draw(t, "backups") {
			now, size := files{}, 0
			for _, name := range rapid.SliceOfDistinct(rapid.SampledFrom([]string{"a", "b/1", "b/1.1"}), rapid.ID).Draw(t, "files") {
				data := []byte{}
				for _, fill := range rapid.SliceOfN(rapid.ByteRange(0, 1), 0, 6).Draw(t, "pages") {
					data = append(data, bytes.Repeat([]byte{fill}, PageSize)...)
				}
				now[name] = append(data, make([]byte, rapid.SampledFrom([]int{0, 0, 1, 512}).Draw(t, "rest"))...)
				size += len(now[name])
			}
			c, h := backUp(t, now, tableOf(t, dir, hashes))
			contents, hashes = slices.Insert(contents, 0, c), slices.Insert(hashes, 0, h)
			if got, written, err := assemble(contents); err != nil || written != size || !maps.EqualFunc(got, now, bytes.Equal) {
				t.Fatalf("wrote %d of %d bytes, or other bytes: %v", written, size, err)
			}
			if again, _ := backUp(t, now, tableOf(t, dir, hashes)); len(again) > 100 {
				t.Fatalf("a backup without changes takes %d bytes", len(again))
			} else if _, _, err := assemble([][]byte{again}); errors.Is(err, ErrInvalid) != (size > 0) {
				t.Fatalf("an increment without its parent: %v", err)
			}
		}
	})
}

func tableOf(t *rapid.T, dir string, hashes [][]byte) *Table {
	table, err := NewTable(dir)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = table.Close() })
	for _, stream := range hashes {
		err = errors.Join(err, table.Add(bytes.NewReader(stream)))
	}
	if err = errors.Join(err, table.Check()); err != nil {
		t.Fatal(err)
	}
	return table
}

// This literal is version 1. It must stay readable.
const version1 = "holdfast-pages-1\nd\x00\x04basef\x81\x01\x06base/1\x83\x40\x02abc\x00e"

func describe(stream string) (text string, err error) {
	err = Read(bytes.NewReader([]byte(stream)), Contents, func(e Entry, pages Source) error {
		for text += fmt.Sprint(e); ; {
			n, data, err := pages()
			if errors.Is(err, io.EOF) {
				return nil
			} else if err != nil {
				return err
			} else if n*PageSize+int64(len(data)) > e.Size {
				return errors.New("a page lies beyond its file")
			}
			text += fmt.Sprintf(" %d:%s", n, data)
		}
	})
	return text, err
}

func TestVersion1(t *testing.T) {
	if got, err := describe(version1); got != "{{0 base} true 0}{{129 base/1} false 8195} 1:abc" || err != nil {
		t.Errorf("got %q, %v", got, err)
	}
	for n := range len(version1) {
		if _, err := describe(version1[:n]); !errors.Is(err, ErrInvalid) {
			t.Errorf("the first %d bytes: %v", n, err)
		}
	}
	for _, name := range []string{"../x", "/etc", "a/./"} {
		if _, err := describe("holdfast-pages-1\nd\x00\x04" + name + "e"); !errors.Is(err, ErrInvalid) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func FuzzReadChanges(f *testing.F) {
	f.Add("f\x00\x01a\x05\x01\x02ab\x00e")
	f.Fuzz(func(t *testing.T, stream string) {
		err := Read(strings.NewReader(string(Changes)+stream), Changes, func(e Entry, changes Source) error {
			for n, data, err := changes(); err == nil; n, data, err = changes() {
				if n >= e.Pages() || len(data) > e.PageLength(n) {
					t.Errorf("%d bytes for page %d of %+v", len(data), n, e)
				}
			}
			return nil
		})
		if err != nil && !errors.Is(err, ErrInvalid) {
			t.Error(err)
		}
	})
}

func FuzzRead(f *testing.F) {
	f.Add(version1)
	f.Fuzz(func(t *testing.T, stream string) {
		if _, err := describe(stream); err != nil && !errors.Is(err, ErrInvalid) {
			t.Error(err)
		}
	})
}
