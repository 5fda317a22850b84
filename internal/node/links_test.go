package node

import (
	"context"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestPostgresAnswersQuietlyUnlessFrozen(t *testing.T) {
	port := strconv.Itoa(testenv.Port(t))
	s, address := pgtest.Start(t, "listen_addresses=127.0.0.1", "port="+port, "log_line_prefix=[%h]"), "127.0.0.1:"+port
	if !postgresAnswers(t.Context(), address) {
		t.Error("a running server gives no answer")
	}
	s.Stop()
	if strings.Contains(s.Log(), "[127.0.0.1]") {
		t.Errorf("the server has logged the connection:\n%s", s.Log())
	}
	if postgresAnswers(t.Context(), address) {
		t.Error("a stopped server answers")
	}
	s.Start("listen_addresses=127.0.0.1")
	s.Signal(syscall.SIGSTOP)
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if postgresAnswers(ctx, address) {
		t.Error("a frozen server answers")
	}
}
