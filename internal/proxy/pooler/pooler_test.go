package pooler

import (
	"context"
	"log/slog"
	"net"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// TestAnnouncesChanges: the proxy reports to the agents at once, and not with its next heartbeat.
func TestAnnouncesChanges(t *testing.T) {
	ctx, stop := context.WithTimeout(t.Context(), time.Minute)
	defer stop()
	var p *Pooler
	var seen []bool
	p, err := New(ctx, Options{PoolSize: 1, MaxClients: 1, Wait: time.Second, Log: slog.New(slog.DiscardHandler), Serve: func(net.Listener) {},
		Changed: func() { seen = append(seen, p.Up()); stop() }})
	if err != nil {
		testenv.SkipMissing(t, "pgbouncer", err.Error())
	}
	if err := p.Run(ctx); err != nil || len(seen) != 2 || !seen[0] || seen[1] {
		t.Errorf("saw %v, %v", seen, err)
	}
}
