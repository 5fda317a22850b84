package datacmd

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestScrubFileHasALimit(t *testing.T) {
	file := filepath.Join(t.TempDir(), "scrub.sql")
	if err := errors.Join(os.WriteFile(file, nil, 0o600), os.Truncate(file, 64<<20+1)); err != nil {
		t.Fatal(err)
	}
	if _, err := readScrubFiles([]string{"app=" + file}); err == nil || !strings.Contains(err.Error(), "limit of 64 MB") {
		t.Errorf("the error is %v", err)
	}
}
