package alarm

import (
	"log/slog"
	"testing"
)

func TestTextHasNoControlCharacters(t *testing.T) {
	b := NewBoard(slog.New(slog.DiscardHandler))
	b.Set("test", "table \"é\nHealthy\x1b[2J\u009b\" is full")
	if got, want := b.Active()["test"], `table "é Healthy [2J " is full`; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
