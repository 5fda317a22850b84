package dba

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// The primary fails before the standbys have restarted with its new limit.
func TestFailoverAfterRaisedLimit(t *testing.T) {
	testenv.SkipUnlessLong(t)
	d := startDrill(t)
	d.Primary().Exec("postgres", "ALTER SYSTEM SET max_locks_per_transaction = 128")
	d.Primary().MustRun("restart")
	d.killPrimary()
	d.awaitValue(d.Primary(), "SHOW max_locks_per_transaction", "128")
	d.awaitAlarm(d.Primary(), "limits-inherited", "max_locks_per_transaction from 128 to 64")
	d.load.Verify()
}

func TestStandbysFollowLimits(t *testing.T) {
	testenv.SkipUnlessLong(t)
	d := startDrill(t)
	primary, standbys := d.Primary(), d.Standbys()
	limits := map[string]string{"max_connections": "230", "max_worker_processes": "21", "max_wal_senders": "22",
		"max_prepared_transactions": "5", "max_locks_per_transaction": "128"}
	exitsAtOnce := primary.Exec("postgres", "SELECT current_setting('server_version_num')::int < 140000") == "t"
	for _, raise := range []bool{true, false} {
		for name, value := range limits {
			if !raise {
				value = "DEFAULT"
			}
			primary.Exec("postgres", "ALTER SYSTEM SET "+name+" = "+value)
		}
		primary.MustRun("restart")
		var stopped, started [2]time.Time
		for i, n := range standbys {
			for name := range limits {
				d.awaitValue(n, "SHOW "+name, primary.Exec("postgres", "SHOW "+name))
			}
			if !raise || !exitsAtOnce {
				stopped[i], started[i] = d.lastLogged(n, "received fast shutdown"), d.lastLogged(n, "started streaming")
			}
		}
		if stopped[0].Before(started[1]) && stopped[1].Before(started[0]) {
			t.Errorf("both standbys were down at once: from %v until %v", stopped, started)
		}
		d.awaitReady()
		standbys[0].StopAgent() // the next agent has to learn what was inherited
		standbys[0].Start()
		d.awaitReady()
	}
	d.killPrimary()
	d.load.Verify()
}

// lastLogged returns the time of the last line with text in the log of a standby, once it streams.
func (d *drill) lastLogged(n *clustertest.Node, text string) (at time.Time) {
	d.t.Helper()
	d.awaitValue(n, "SELECT count(latest_end_lsn) FROM pg_stat_wal_receiver", "1")
	log, err := os.ReadFile(filepath.Join(n.StateDir(), "postgres.log"))
	d.must(err)
	const layout = "2006-01-02 15:04:05.000"
	for line := range strings.Lines(string(log)) {
		if strings.Contains(line, text) {
			at, _ = time.Parse(layout, line[:len(layout)])
		}
	}
	if at.IsZero() {
		d.t.Errorf("%s did not log %q", n.Name, text)
	}
	return at
}
