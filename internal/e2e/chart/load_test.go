package chart_test

import (
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/ledger"
)

// load inserts numbered rows through a Service.
type load struct {
	*ledger.Load
	r       *release
	uri     string
	awaited time.Time // the end of the latest awaitWrites
}

// startLoad starts clients that give a write up in time, as clients without a proxy must.
func (r *release) startLoad(uri string) *load {
	r.t.Helper()
	return r.startLoadWithTimeout(uri, 1200*time.Millisecond)
}

// startLoadWithTimeout takes the timeout of a write, or 0 for none.
func (r *release) startLoadWithTimeout(uri string, timeout time.Duration) *load {
	r.t.Helper()
	r.awaitResult(uri, "CREATE TABLE IF NOT EXISTS writes (id bigint PRIMARY KEY)", "")
	client := ledger.Client{Servers: ledger.Servers(r.t, uri), Write: "INSERT INTO writes VALUES (%d)", Timeout: timeout, Pause: 10 * time.Millisecond}
	l := &load{Load: ledger.Start(r.t, client, client, client), r: r, uri: uri}
	l.awaitWrites()
	return l
}

// awaitWrites waits for writes that were sent after the call. It returns the longest time without
// an acknowledgement since the previous call.
func (l *load) awaitWrites() time.Duration {
	l.r.t.Helper()
	now := time.Now()
	l.r.eventually("writes", func() error { return l.Wrote(20, now) })
	gap := l.Acks().LongestGap(l.awaited)
	l.awaited = time.Now()
	return gap.Round(time.Millisecond)
}

// verify stops the load and fails if the database at uri lacks an acknowledged row.
func (l *load) verify(uri string) {
	l.r.t.Helper()
	l.Stop()
	var ids []string
	l.r.eventually("the rows", func() (err error) {
		ids, err = query[string](uri, "SELECT id::text FROM writes")
		return err
	})
	l.Acks().Require(l.r.t, ids)
}
