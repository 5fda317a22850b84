package peer

import (
	"testing"
)

func TestConninfo(t *testing.T) {
	if got, want := conninfo("host", "a b", "x", `it's \`), `host='a b' x='it\'s \\'`; got != want {
		t.Errorf("%s, want %s", got, want)
	}
}
