package proc

import "testing"

func TestParseStatRejectsBadInput(t *testing.T) {
	for _, bad := range []string{"", "1 (x", "1 (postgres) Z 1 2", "1 (a b) c) S"} {
		if _, _, ok := parseStat(1, bad); ok {
			t.Errorf("%q is read as a process", bad)
		}
	}
}
