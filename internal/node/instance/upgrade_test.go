package instance

import (
	"strings"
	"testing"
	"unicode/utf8"
)

const failedCheck = `Checking cluster versions                                     ok
Checking for presence of required libraries                   fatal

Your installation references loadable libraries that are missing:
    /data/pg_upgrade_output.d/20260301/loadable_libraries.txt
Failure, exiting
`

func TestFailureText(t *testing.T) {
	const want = "Checking for presence of required libraries fatal Your installation references loadable libraries that are missing: In database: shop"
	if got := failureText(failedCheck, "In database: shop\n"); got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func FuzzFailureText(f *testing.F) {
	f.Add(failedCheck, strings.Repeat("é", 1000))
	f.Fuzz(func(t *testing.T, output, report string) {
		if got := failureText(output, report); len(got) > 1500 || strings.Contains(got, "\n") || !utf8.ValidString(got) {
			t.Errorf("not one short line: %q", got)
		}
	})
}
