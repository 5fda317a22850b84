package follow

import "testing"

func TestLastError(t *testing.T) {
	const log = "2026-01-01 [12] ERROR:  old\n2026-01-01 [12] ERROR:  duplicate key\n2026-01-01 [12] DETAIL:  Key (a)=(1)\n2026-01-01 [123] ERROR:  other 12\n"
	if got := lastError(log, 12); got != "duplicate key" {
		t.Errorf("got %q", got)
	}
}
