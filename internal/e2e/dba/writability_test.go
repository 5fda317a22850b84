package dba

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/clustertest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// age makes the table old look as if that many IDs had been used since it was frozen.
// Using them up for real takes days. The VACUUM makes Postgres compute its limits again.
func age(n *clustertest.Node, ids int64) {
	xid := fmt.Sprintf("((pg_snapshot_xmax(pg_current_snapshot())::text::bigint - %d + 4294967296) %% 4294967296)::text::xid", ids)
	n.Exec(clustertest.AppUser, "UPDATE pg_class SET relfrozenxid = "+xid+" WHERE relname = 'old'; UPDATE pg_database SET datfrozenxid = "+xid+" WHERE datname = 'app'")
	n.Exec("template1", "VACUUM FREEZE")
}

func TestWraparound(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	d := startDrill(t, func(d *drill) {
		for _, n := range d.Nodes {
			n.EditConfig(withSetting("max_prepared_transactions: 2"))
		}
	})
	primary := d.Primary()
	primary.Exec("app", "CREATE TABLE old (id int)", "BEGIN; LOCK old IN SHARE MODE; PREPARE TRANSACTION 'for''gotten'")
	age(primary, 600_000_000)
	primary.Exec("postgres", "ALTER SYSTEM SET default_transaction_read_only = on", "SELECT pg_reload_conf()")
	d.awaitAlarm(primary, "read-only", "postgresql.auto.conf")
	if code, _, _ := primary.Get("/primary"); code != http.StatusServiceUnavailable {
		t.Errorf("/primary answers %d while it is read-only", code)
	}
	if text := primary.MustRun("status"); strings.Contains(text, "accepting writes") {
		t.Errorf("status:\n%s", text)
	}
	primary.Exec("postgres", "ALTER SYSTEM RESET default_transaction_read_only", "SELECT pg_reload_conf()")
	d.awaitAlarm(primary, "read-only", "")
	standby := d.Standbys()[0]
	standby.Exec("postgres", "ALTER SYSTEM SET default_transaction_read_only = on", "SELECT pg_reload_conf()")
	primary.Exec("postgres", "ALTER SYSTEM SET session_preload_libraries = absent", "SELECT pg_reload_conf()")
	d.awaitAlarm(standby, "read-only", "after a failover")
	d.Await("failing logins", func(s api.Status) bool { return !s.Open && strings.Contains(s.WritesFail, `"absent"`) })
	primary.Exec("postgres options=-csession_preload_libraries=", "ALTER SYSTEM RESET session_preload_libraries", "SELECT pg_reload_conf()")
	d.Await("the standby as the obstacle", func(s api.Status) bool { return s.Open && strings.Contains(s.FailoverReason, "read_only") })
	standby.Exec("postgres", "ALTER SYSTEM RESET default_transaction_read_only", "SELECT pg_reload_conf()")
	d.awaitAlarm(primary, "wraparound", "1544 million transaction IDs")
	d.load.AwaitWrites()

	age(primary, 1<<31-500_000)
	s := d.Await("failing writes", func(s api.Status) bool { return !s.Open && s.WritesFail != "" && !s.FailoverReady })
	d.awaitAlarm(primary, "wraparound", "0 million transaction IDs")
	text := primary.MustRun("status")
	t.Log(text)
	if !strings.Contains(text, "NOT accepting writes") || s.Epoch != 1 {
		t.Errorf("want that in epoch 1, not %d", s.Epoch)
	}
	if code, _, _ := primary.Get("/primary"); code != http.StatusServiceUnavailable {
		t.Errorf("/primary answers %d", code)
	}
	d.expectFailure(primary, "transaction IDs", "switchover")
	d.expectFailure(primary, "transaction IDs", "restart")

	primary.Exec("app", regexp.MustCompile(`ROLLBACK PREPARED '\S+'`).FindString(text), "VACUUM")
	d.awaitAlarm(primary, "wraparound", "")
	d.awaitReady()
	d.load.Verify()
}

// A former primary with a full disk must not answer logins with an error, at which libpq stops.
func TestFullMemberLetsClientsPass(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	d := startDrill(t, func(d *drill) {
		for _, n := range d.Nodes {
			d.mount(filepath.Join(n.Dir(), "disk"), "size=400m")
			n.EditConfig(strings.NewReplacer(n.DataDir(), filepath.Join(n.Dir(), "disk", "pg"), n.StateDir(), filepath.Join(n.Dir(), "disk", "state")).Replace)
		}
	})
	full := d.Primary()
	dsn := strings.TrimSpace(full.MustRun("dsn", "--for", "libpq", "--user", clustertest.AppUser, "--database", clustertest.AppUser))
	if !strings.Contains(dsn, "@"+full.Host+":") {
		t.Fatalf("clients would not try %s first: %s", full.Name, dsn)
	}
	dsn += "&connect_timeout=60" // a busy machine can stand still for longer than the printed timeout
	for range 2 {                // first the primary, then the same member as a standby
		stop := d.keepFull(filepath.Join(full.Dir(), "disk", "log"))
		d.Await("its stop", func(s api.Status) bool {
			return s.Open && s.Primary != full.Name && strings.Contains(strings.Join(s.Waiting, "\n"), full.Name+" has a full disk")
		})
		for range 20 {
			d.psql(dsn, "SELECT txid_current()")
		}
		stop()
		d.awaitReady()
	}
	d.load.Verify()
}

// keepFull appends to a file whenever there is space. The function that it returns removes the file.
func (d *drill) keepFull(path string) (remove func()) {
	f, err := os.Create(path)
	d.must(err)
	ctx, cancel := context.WithCancel(d.t.Context())
	var writer sync.WaitGroup
	writer.Go(func() {
		for block := make([]byte, 1<<20); ctx.Err() == nil; {
			if _, err := f.Write(block); err != nil {
				time.Sleep(5 * time.Millisecond)
			}
		}
	})
	return func() {
		cancel()
		writer.Wait()
		d.must(errors.Join(f.Close(), os.Remove(path)))
	}
}

func (d *drill) psql(dsn, sql string) {
	d.t.Helper()
	cmd := exec.Command(filepath.Join(d.BinDir, "psql"), "-XAtc", sql, dsn)
	cmd.Env = []string{"PGPASSWORD=" + clustertest.AppPassword}
	if out, err := cmd.CombinedOutput(); err != nil {
		d.t.Fatalf("%s: %v\n%s", dsn, err, out)
	}
}

func TestMostVotersLost(t *testing.T) {
	testenv.SkipUnlessLong(t)
	d := startDrill(t)
	survivor, others := d.Primary(), d.Standbys()
	for _, n := range d.Nodes {
		n.Kill()
	}
	for _, n := range others {
		d.must(os.RemoveAll(filepath.Join(n.StateDir(), "register")))
	}
	for _, n := range d.Nodes {
		n.Start()
	}
	d.Eventually("the advice", func() error {
		if r := survivor.Run("status"); !strings.Contains(r.Stdout, "no Raft quorum") || !strings.Contains(r.Stdout, others[0].Name+", "+others[1].Name+" is lost") {
			return errors.New(r.String())
		}
		return nil
	})
	survivor.MustRun("cluster", "recover", "--yes")
	d.load.Verify()
}
