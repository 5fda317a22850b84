package xlog

import "github.com/holdfast-db/holdfast/internal/postgres/wal"

const xlogParameterChange = 0x60

// Limits returns the values that a primary logs when it starts with other ones than before. The
// layout is that of xl_parameter_change in xlog_internal.h.
func (r Record) Limits() (l wal.Limits, ok bool) {
	if r.Manager() != rmXLOG || r.Kind() != xlogParameterChange {
		return l, false
	}
	c := r.payload()
	for i := range l {
		l[i] = int(c.uint32())
	}
	return l, true
}

// setsMinimalWAL reports whether a primary has started with wal_level = minimal, which leaves some
// changes out of the WAL.
func (r Record) setsMinimalWAL() bool {
	if r.Manager() != rmXLOG || r.Kind() != xlogParameterChange {
		return false
	}
	c := r.payload()
	c.skip(4 * uint32(len(wal.LimitNames)))
	return c.uint32() == 0
}
