package wal

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// Segment is one WAL file: the positions from Start up to End on a timeline.
type Segment struct {
	Timeline   cluster.Timeline
	Start, End LSN
}

// ValidSegmentSize reports whether initdb allows this size in bytes.
func ValidSegmentSize(size uint64) bool { return size >= 1<<20 && size <= 1<<30 && size&(size-1) == 0 }

// SegmentAt returns the segment of timeline t that contains the byte at l.
func SegmentAt(t cluster.Timeline, l, size LSN) Segment {
	return Segment{t, l.Floor(size), l.Floor(size) + size}
}

// NthSegment returns the segment of timeline t whose Number is n.
func NthSegment(t cluster.Timeline, n, size uint64) Segment {
	return SegmentAt(t, LSN(n*size), LSN(size))
}

// ParseSegment reads a segment's file name. It returns false for other files.
func ParseSegment(name string, size uint64) (Segment, bool) {
	if len(name) != 24 || strings.ToUpper(name) != name || !ValidSegmentSize(size) {
		return Segment{}, false
	}
	t, err1 := strconv.ParseUint(name[:8], 16, 32)
	hi, err2 := strconv.ParseUint(name[8:16], 16, 32)
	lo, err3 := strconv.ParseUint(name[16:], 16, 32)
	per := (uint64(1) << 32) / size
	if err1 != nil || err2 != nil || err3 != nil || lo >= per {
		return Segment{}, false
	}
	return NthSegment(cluster.Timeline(t), hi*per+lo, size), true
}

// Size is the segment's length in bytes.
func (s Segment) Size() LSN { return s.End - s.Start }

// Number counts the segments before s.
func (s Segment) Number() uint64 { return uint64(s.Start / s.Size()) }

// Name is the segment's file name.
func (s Segment) Name() string {
	return fmt.Sprintf("%08X%08X%08X", uint32(s.Timeline), uint64(s.Start>>32), uint64(uint32(s.Start))/uint64(s.Size()))
}

// Compare orders segments as their names sort.
func (s Segment) Compare(o Segment) int {
	return cmp.Or(cmp.Compare(s.Timeline, o.Timeline), cmp.Compare(s.Start, o.Start))
}
