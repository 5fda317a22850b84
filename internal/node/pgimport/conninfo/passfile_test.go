package conninfo

import (
	"errors"
	"testing"

	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

func TestEndlessPassfileIsRefused(t *testing.T) {
	if _, _, err := Resolve("host=localhost user=app passfile=/dev/zero", func(string) string { return "" }); !errors.Is(err, fileops.ErrTooLarge) {
		t.Errorf("got %v", err)
	}
}
