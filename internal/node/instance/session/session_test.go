package session

import (
	"strings"
	"testing"

	"github.com/jackc/pgx/v5"
)

// TestReason: a connection that fails names its cause, not what pgx was told.
func TestReason(t *testing.T) {
	_, err := pgx.Connect(t.Context(), "host=/nowhere port=1 user=x dbname=x sslmode=disable")
	if got := ConnectCause(err).Error(); !strings.Contains(got, "no such file") || strings.Contains(got, "nowhere") {
		t.Errorf("%v became %q", err, got)
	}
}
