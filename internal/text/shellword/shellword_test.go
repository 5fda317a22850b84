package shellword

import (
	"testing"
)

func TestJoin(t *testing.T) {
	for path, want := range map[string]string{"./orders-1": "./orders-1", "it's orders": `'it'\''s orders'`, "$HOME": "'$HOME'"} {
		if got := Join(path); got != want {
			t.Errorf("%s: got %s, want %s", path, got, want)
		}
	}
}
