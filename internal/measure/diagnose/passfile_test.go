package diagnose

import (
	"errors"
	"testing"

	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

func TestEndlessPassfileIsRefused(t *testing.T) {
	if _, _, err := parseDSN("host=localhost passfile=/dev/zero", func(string) string { return "" }); !errors.Is(err, fileops.ErrTooLarge) {
		t.Errorf("got %v", err)
	}
}
