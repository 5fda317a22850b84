package bucket

import (
	"errors"
	"testing"

	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

func TestEndlessDefaultFileIsRefused(t *testing.T) {
	for _, variable := range []string{"AWS_SHARED_CREDENTIALS_FILE", "AWS_CONFIG_FILE", "AWS_CA_BUNDLE"} {
		t.Run(variable, func(t *testing.T) {
			t.Setenv(variable, "/dev/zero")
			if _, err := (Options{}).loadConfig(t.Context(), nil); !errors.Is(err, fileops.ErrTooLarge) {
				t.Errorf("got %v", err)
			}
		})
	}
}
