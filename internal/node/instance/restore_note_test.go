package instance

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

// A standby was promoted by hand in segment 7, and the cluster began its own timeline 2 later.
func TestRestoreAfterManualPromotion(t *testing.T) {
	dir := t.TempDir()
	saved := filepath.Join(dir, "aside", "1")
	const note = `{"End": "0/900100", "History": [{"Timeline": 1}, {"Timeline": 2, "Fork": 7340100}]}`
	if err := errors.Join(os.MkdirAll(saved, 0o700), os.WriteFile(filepath.Join(saved, "note.json"), []byte(note), 0o600)); err != nil {
		t.Fatal(err)
	}
	for _, chain := range []string{"1 0/0\n", "1 0/0\n2 0/800100\n"} {
		for name, want := range map[string]error{
			"000000010000000000000006": nil,
			"000000010000000000000007": ErrNotRestored,
			"000000020000000000000008": ErrNotRestored,
			"00000002.history":         ErrNotRestored,
		} {
			err := errors.Join(os.WriteFile(filepath.Join(dir, forksName), []byte(chain), 0o600),
				os.WriteFile(filepath.Join(saved, name), make([]byte, 1<<20), 0o600))
			if err != nil {
				t.Fatal(err)
			}
			if err := Restore(dir, dir, name, filepath.Join(dir, "target")); !errors.Is(err, want) {
				t.Errorf("%s with history %q: got %v, want %v", name, chain, err, want)
			}
		}
	}
}
