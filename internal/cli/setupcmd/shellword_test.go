package setupcmd

import "testing"

func TestShellWord(t *testing.T) {
	for path, want := range map[string]string{"./orders-1": "./orders-1", "it's orders": `'it'\''s orders'`, "$HOME": "'$HOME'"} {
		if got := shellWord(path); got != want {
			t.Errorf("%s: got %s, want %s", path, got, want)
		}
	}
}
