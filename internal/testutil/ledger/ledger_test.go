package ledger

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
	"github.com/holdfast-db/holdfast/internal/testutil/pgtest"
)

func TestCheck(t *testing.T) {
	acks := Acks{{ID: 1}, {ID: 12}}
	if err := acks.Check([]string{"12", "2", "1"}); err != nil {
		t.Error(err)
	}
	if err := acks.Check([]string{"1", "2"}); err == nil || !strings.Contains(err.Error(), "1 are lost: [12]") {
		t.Errorf("a lost write: %v", err)
	}
	if (Acks{}).Check([]string{"1"}) == nil {
		t.Error("a load without a write passes")
	}
}

func TestOnlyCleanCommitsAreAcknowledged(t *testing.T) {
	server := Servers(t, pgtest.Start(t).DSN())
	for write, acknowledged := range map[string]bool{
		"SELECT %d": true, "DO $$ BEGIN RAISE NOTICE '%d'; END $$": true,
		"SELECT %d / 0": false, "DO $$ BEGIN RAISE WARNING '%d'; END $$": false,
	} {
		l := Start(t, Client{Servers: server, Write: write, Pause: time.Millisecond})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		err := wait.Until(ctx, time.Millisecond, func() bool { return len(l.Acks())+len(l.Errors()) >= 3 })
		cancel()
		l.Stop()
		if err != nil || (len(l.Acks()) > 0) != acknowledged || (len(l.Errors()) > 0) == acknowledged {
			t.Errorf("%s: %d acknowledged, errors %v, %v", write, len(l.Acks()), l.Errors(), err)
		}
	}
}
