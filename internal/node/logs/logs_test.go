package logs

import (
	"context"
	"os"
	"slices"
	"testing"
	"time"
)

func TestServerLogsMergeByTime(t *testing.T) {
	dir := t.TempDir()
	for name, text := range map[string]string{
		"a.1": "2026-03-01 09:00:00.000 UTC too early\n2026-03-01 12:00:01.000 UTC one\n",
		"a":   "2026-03-01 12:00:03.000 UTC three\n\t2020-01-01 00:00:00 UTC in a statement\n2026-03-01 12:00:09.000 UTC unfinished",
		"b":   "[7] 2026-03-01 17:30:02 +0530 two\n2026-03-01 09:00:04.000 -03 four\n",
	} {
		if err := os.WriteFile(dir+"/"+name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	q := Query{Since: time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)}
	down := func(context.Context, func(Entry)) error { return os.ErrDeadlineExceeded }
	var got []string
	failures := 0
	err := Merge(t.Context(), []Source{(&serverLog{Query: q, path: dir + "/a"}).read, down, (&serverLog{Query: q, path: dir + "/b"}).read}, func(e Entry) error {
		if !e.IsMark() {
			got = append(got, e.Text)
		}
		return nil
	}, func(error) { failures++ })
	if want := []string{"one", "[7] two", "three", "\t2020-01-01 00:00:00 UTC in a statement", "four"}; err != nil || failures != 1 || !slices.Equal(got, want) {
		t.Errorf("got %q, %d failures and %v; want %q", got, failures, err, want)
	}
}
