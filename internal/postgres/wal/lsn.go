package wal

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// LSN is a byte position in the WAL. Its text and JSON form is X/X. The cluster state and the
// agent protocol use cluster.LSN, the same position with a number as its JSON form.
type LSN uint64

// ParseLSN reads the form X/X.
func ParseLSN(s string) (LSN, error) {
	hi, lo, ok := strings.Cut(s, "/")
	h, err1 := strconv.ParseUint(hi, 16, 32)
	l, err2 := strconv.ParseUint(lo, 16, 32)
	if !ok || err1 != nil || err2 != nil {
		return 0, fmt.Errorf("invalid LSN %q: want the form X/X", s)
	}
	return LSN(h<<32 | l), nil
}

func (l LSN) String() string { return fmt.Sprintf("%X/%X", uint64(l)>>32, uint32(l)) }

// MarshalText writes the form X/X.
func (l LSN) MarshalText() ([]byte, error) { return []byte(l.String()), nil }

// UnmarshalText reads the form X/X.
func (l *LSN) UnmarshalText(text []byte) (err error) {
	*l, err = ParseLSN(string(text))
	return err
}

// Floor rounds l down to a multiple of a page or segment size.
func (l LSN) Floor(size LSN) LSN { return l - l%size }

// Text formats a position of the cluster state as X/X.
func Text(l cluster.LSN) string { return LSN(l).String() }
