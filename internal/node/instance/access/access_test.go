package access

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
)

func TestNextAgentKeepsTheMode(t *testing.T) {
	en := pgenv.New(t.Context(), pgenv.Config{RunDir: t.TempDir()}, pgenv.User{}, nil)
	restart := func() *Access {
		ac := New(en, pgconf.New(en, pgconf.Own{}), nil)
		ac.Load()
		return ac
	}
	if mode := restart().CurrentMode(); mode != pgconf.AccessClosed {
		t.Errorf("after a reboot access is %s", mode)
	}
	for _, mode := range []pgconf.AccessMode{pgconf.AccessReadOnly, pgconf.AccessOpen} {
		if err := restart().writeLocked(mode); err != nil {
			t.Fatal(err)
		}
		if got := restart().CurrentMode(); got != mode {
			t.Errorf("access was %s, and is %s", mode, got)
		}
	}
	ac := restart()
	ticket := ac.Ticket()
	ac.WriteClosed()
	if ac.Ticket() == ticket || restart().CurrentMode() != pgconf.AccessClosed {
		t.Error("closing leaves a ticket valid, or access open")
	}
}
