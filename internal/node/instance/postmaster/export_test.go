package postmaster

import "testing"

// SetMaxLog changes the size at which the log is rotated, until the test ends.
func SetMaxLog(t *testing.T, size int64) {
	was := maxLog
	maxLog = size
	t.Cleanup(func() { maxLog = was })
}
