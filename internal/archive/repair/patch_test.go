package repair

import (
	"bytes"
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"testing"
)

// heapPage has 50 rows of 101 bytes.
func heapPage() []byte {
	page, order := make([]byte, pageSize), binary.NativeEndian
	_, _ = rand.NewChaCha8([32]byte{}).Read(page)
	upper := pageSize
	for n := range 50 {
		upper -= 104
		order.PutUint32(page[headerSize+4*n:], uint32(upper)|itemNormal<<15|101<<17)
	}
	order.PutUint16(page[lowerAt:], headerSize+4*50)
	order.PutUint16(page[upperAt:], uint16(upper))
	order.PutUint16(page[specialAt:], pageSize)
	return page
}

// transfer repairs a copy of theirs, and returns the bytes that were sent.
func transfer(t *testing.T, ours, theirs []byte) int {
	t.Helper()
	s, page := newSplitter([]byte("key")), slices.Clone(theirs)
	digest, _ := s.split(page)
	change := slices.Clone(s.change(ours, slices.Clone(digest)))
	if len(change) == len(ours) {
		page = change
	} else if len(change) > 0 && !s.apply(page, change) {
		t.Fatal("the patch was refused")
	}
	if !bytes.Equal(page, ours) {
		t.Fatal("the pages differ afterwards")
	}
	return len(change)
}

// No byte is exempt from the comparison, and a differing hint bit does not cost a whole page.
func TestEveryByteIsRepaired(t *testing.T) {
	ours := heapPage()
	if sent := transfer(t, ours, ours); sent != 0 {
		t.Errorf("%d bytes for an equal page", sent)
	}
	for at := range ours {
		theirs := slices.Clone(ours)
		theirs[at] ^= 1 << (at % 8)
		if sent := transfer(t, ours, theirs); at == pageSize-104+tupleMaskAt+3 && sent == pageSize {
			t.Error("a hint bit cost the whole page")
		}
	}
}

func TestPatchOfAPageThatChanged(t *testing.T) {
	s, page := newSplitter(nil), heapPage()
	_, patch := s.split(page)
	patch = slices.Clone(patch)
	page[pageSize-10]++
	if s.apply(page, patch) {
		t.Error("the patch was accepted")
	}
}

func FuzzPatch(f *testing.F) {
	f.Add(heapPage()[:100], []byte{1, 2}, uint16(3))
	f.Fuzz(func(t *testing.T, start, damage []byte, at uint16) {
		ours := heapPage()
		copy(ours, start)
		theirs := slices.Clone(ours)
		copy(theirs[at%pageSize:], damage)
		transfer(t, ours, theirs)
		newSplitter(nil).apply(ours, damage)
	})
}
