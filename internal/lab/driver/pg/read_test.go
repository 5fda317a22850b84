package pg

import (
	"strings"
	"syscall"
	"testing"

	"github.com/holdfast-db/holdfast/internal/lab/collector"
	"github.com/holdfast-db/holdfast/internal/lab/driver"
)

// TestReads: what was acknowledged is read; a server that no longer has it
// gives stale answers; a server that is frozen gives none.
func TestReads(t *testing.T) {
	s := newServer(t, nil)
	ledger(s)
	l := newLab(t, func(c *driver.Config) { c.ReadShare, c.Rate = 0.5, 400 }, s.target())
	reads := func() collector.Reads { return l.c.Drivers()[0].Reads }
	l.must(l.c.WaitDrivers(within(t, patience), 1))
	eventually(t, "fresh answers", func() bool { return reads().Fresh >= 100 })
	if r := reads(); r.Stale != 0 || r.Failed != 0 {
		t.Fatalf("of an honest server: %+v", r)
	}
	s.Exec("CREATE FUNCTION forget() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN DELETE FROM ledger WHERE id = new.id; RETURN NULL; END'",
		"CREATE TRIGGER forget AFTER INSERT ON ledger FOR EACH ROW EXECUTE FUNCTION forget()")
	eventually(t, "stale answers", func() bool { return reads().Stale >= 20 })
	// A freeze may find every writer at a write.
	eventually(t, "a read without an answer", func() bool {
		given := func() int { return l.c.Live().Unknown + l.c.Live().Refused + reads().Failed }
		acked, before := l.c.Live().Acked, given()
		s.Signal(syscall.SIGSTOP)
		eventually(t, "the freeze to be noticed", func() bool { return given() >= before+4 })
		s.Signal(syscall.SIGCONT)
		eventually(t, "writes to go on", func() bool { return l.c.Live().Acked >= acked+50 })
		return reads().Failed > 0
	})
	l.stop()
	r := reads()
	if r.FirstStale <= 0 || r.LastStale < r.FirstStale {
		t.Errorf("stale from %s to %s", r.FirstStale, r.LastStale)
	}
	marks := 0
	for _, m := range l.findings(s).Marks {
		if strings.Contains(m.Text, "stale read") {
			marks++
		}
	}
	if marks == 0 || marks > 100 {
		t.Errorf("%d marks of %d stale reads", marks, r.Stale)
	}
}
