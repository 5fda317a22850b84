// Package units formats quantities for people.
package units

import (
	"math"
	"strconv"
)

// Bytes formats a size with about three significant digits, such as "1.5 MB".
// As in PostgreSQL, a kB is 1024 bytes and a MB is 1024 kB.
func Bytes[N ~int | ~int64 | ~uint64 | ~float64](n N) string {
	names := []string{"B", "kB", "MB", "GB", "TB", "PB"}
	v, unit := float64(n), 0
	for ; math.Abs(v) >= 1023.5 && unit < len(names)-1; unit++ {
		v /= 1024
	}
	scale := 100.0
	switch {
	case unit == 0 || math.Abs(v) >= 100:
		scale = 1
	case math.Abs(v) >= 10:
		scale = 10
	}
	return strconv.FormatFloat(math.Round(v*scale)/scale, 'f', -1, 64) + " " + names[unit]
}
