package remote

import (
	"os/exec"
	"slices"
	"strings"
	"testing"
)

func FuzzQuote(f *testing.F) {
	for _, word := range []string{"", "a b", `it's "x"`, "$(echo x) `echo y` *", "a\nb\\"} {
		f.Add(word)
	}
	f.Fuzz(func(t *testing.T, word string) {
		if strings.ContainsRune(word, 0) || len(word) > 4096 {
			return
		}
		out, err := exec.CommandContext(t.Context(), "sh", "-c", Quote("printf", "<%s>", word)).Output()
		if err != nil || string(out) != "<"+word+">" {
			t.Errorf("%q came back as %q, %v", word, out, err)
		}
	})
}

func FuzzAfterMarker(f *testing.F) {
	f.Add("Welcome\n"+marker+"output"+marker, uint8(2))
	f.Fuzz(func(t *testing.T, text string, size uint8) {
		var got strings.Builder
		w := &afterMarker{w: &got}
		for chunk := range slices.Chunk([]byte(text), int(size)+1) {
			_, _ = w.Write(chunk)
		}
		if _, want, _ := strings.Cut(text, marker); got.String() != want {
			t.Errorf("got %q, want %q", &got, want)
		}
	})
}

func FuzzParseFacts(f *testing.F) {
	f.Add("postgres /usr/lib/postgresql/17\npostgres /usr/lib/postgresql/15\ndir empty ext4 12 /a b\nconnection ::1 1 ::1 22\nlistening 1538\n")
	f.Fuzz(func(t *testing.T, text string) {
		if facts := parseFacts("container\n" + text); !facts.Container || !slices.IsSorted(facts.Postgres) {
			t.Errorf("%+v", facts)
		}
	})
}

func TestCheckTarget(t *testing.T) {
	for target, valid := range map[string]bool{"db1": true, "me@fd00::1": true, "ssh://me@[::1]:2222": true, "": false, "-v": false, "a b": false, "a;b": false} {
		if err := CheckTarget(target); (err == nil) != valid {
			t.Errorf("%q: %v", target, err)
		}
	}
}
