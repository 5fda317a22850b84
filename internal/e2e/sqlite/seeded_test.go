package sqlite

import (
	"database/sql"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func nothing() {}

// powerCut silences and kills a host. powerOn makes its state directory look as after a reboot.
func (f *fleet) powerCut(h *host) (powerOn func()) {
	h.filter(func(*http.Request) bool { return h.swallow() })
	h.kill()
	return func() {
		state := h.db + "-holdfast"
		if len(f.files) > 1 {
			state = h.beside(".holdfast/catalog.db-holdfast").db
		}
		if present(state) && os.Rename(state, state+".old") == nil {
			_ = exec.CommandContext(f.Context(), "cp", "-a", state+".old", state).Run() // the disk may be full
			_ = os.RemoveAll(state + ".old")
		}
		h.reconnect()
		f.launch(h)
	}
}

// transaction keeps a transaction open on a host's file, as a forgotten shell does.
func transaction(h *host, mode, query string) (end func()) {
	db, _ := sql.Open("sqlite", "file:"+h.db+"?_pragma=busy_timeout(5000)&mode="+mode)
	db.SetMaxOpenConns(1)
	_, _ = db.ExecContext(h.Context(), query) // on a standby, it may meet a restore
	return func() { _ = db.Close() }
}

// events are what happens to a host. Each returns what ends it.
var events = map[string]func(f *fleet, h *host) (undo func()){
	"power cut": (*fleet).powerCut,
	"deploy":    func(f *fleet, h *host) func() { h.stop(); f.launch(h); return nothing },
	"deploy to all": func(f *fleet, _ *host) func() {
		for _, h := range f.hosts {
			h.stop()
			f.launch(h)
			f.commit()
		}
		return nothing
	},
	"failing application": func(f *fleet, h *host) func() { // a bad version, which is rolled back
		h.stop()
		f.command = func(h *host) string { return "timeout 2 " + f.application(h) + "; exit 7" }
		f.launch(h)
		f.command = nil
		f.ready()
		h.try("promote", f.path(h), "--planned")
		h.exits(2, "exit status 7")
		f.launch(h)
		return nothing
	},
	"full disk": func(_ *fleet, h *host) func() { return h.fill() },
	"stray writer": func(_ *fleet, h *host) func() {
		transaction(h, "rwc", "PRAGMA journal_mode=WAL; CREATE TABLE IF NOT EXISTS cron (x); INSERT INTO cron VALUES (1)")()
		return nothing
	},
	"stray reader": func(_ *fleet, h *host) func() { return transaction(h, "ro", "BEGIN; SELECT count(*) FROM t") },
	"rm of the file": func(f *fleet, h *host) func() {
		f.check(os.Remove(h.db))
		return nothing
	},
	"rm of the journals": func(_ *fleet, h *host) func() {
		_, _ = os.Remove(h.db+"-wal"), os.Remove(h.db+"-shm") // a standby has none
		return nothing
	},
	"rm of the directory": func(_ *fleet, h *host) func() {
		_ = os.RemoveAll(filepath.Dir(h.db)) // running programs may create files meanwhile
		return nothing
	},
	"rm of the state": func(_ *fleet, h *host) func() {
		_, _ = os.RemoveAll(h.db+"-holdfast"), os.RemoveAll(h.beside(".holdfast").db)
		return nothing
	},
	"cp over the file": func(f *fleet, h *host) func() {
		f.copyFiles(f.host().insert("development").db, h.db)
		return nothing
	},
	"mv over the file": func(f *fleet, h *host) func() {
		f.copyFiles(f.host().insert("development").db, h.db+".tmp")
		f.check(os.Rename(h.db+".tmp", h.db))
		return nothing
	},
	"partition": func(_ *fleet, h *host) func() {
		h.filter(func(*http.Request) bool { return h.swallow() })
		return h.reconnect
	},
	"bucket outage": func(f *fleet, _ *host) func() { f.outage(8*time.Second, nothing); return nothing },
	"slow bucket": func(_ *fleet, h *host) func() {
		h.filter(func(*http.Request) bool { time.Sleep(400 * time.Millisecond); return true })
		return h.reconnect
	},
}

// TestHistories draws events. No two applications may write, no host may need a person, what a
// standby has received must stay, and whenever status says ready, a standby must take over.
// HOLDFAST_SQLITE_HISTORIES=1-20 chooses the seeds.
func TestHistories(t *testing.T) {
	testenv.SkipUnlessLong(t)
	first, last := uint64(1), uint64(4)
	if seeds := os.Getenv("HOLDFAST_SQLITE_HISTORIES"); seeds != "" {
		if _, err := fmt.Sscanf(seeds, "%d-%d", &first, &last); err != nil {
			t.Fatal("HOLDFAST_SQLITE_HISTORIES:", err)
		}
	}
	for seed := first; seed <= last; seed++ {
		t.Run(fmt.Sprint("seed-", seed), func(t *testing.T) {
			random, names := rand.New(rand.NewPCG(seed, 45)), slices.Sorted(maps.Keys(events))
			f := onS3(t, s3test.Start).fleet(fourFiles[:1+seed%2]...)
			f.diskMB, f.promises = 64, seed/2%2 == 1
			f.startLarge(2+random.IntN(2), min(int(seed%3), 1)*2) // large enough for a base, or not
			for _, i := range random.Perm(len(names))[:6] {
				f.suffer(names[i], random.IntN(2) == 0, time.Duration(random.IntN(6000))*time.Millisecond)
			}
		})
	}
}

// TestEachEvent has each event happen to the primary, and then to a standby.
func TestEachEvent(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for _, name := range slices.Sorted(maps.Keys(events)) {
		for layout, files := range map[string][]string{"file": fourFiles[:1], "directory": fourFiles[:2]} {
			if !strings.Contains(name, " of the ") && !strings.Contains(name, " over the ") {
				continue // the others have tests of their own
			}
			t.Run(name+"/"+layout, func(t *testing.T) {
				f := onDirectory(t).fleet(files...)
				f.diskMB = 64
				f.start(2)
				for _, h := range []*host{f.hosts[0], f.hosts[0]} {
					safe := f.replicated()
					events[name](f, h)
					time.Sleep(2 * time.Second) // status cannot know of it at once
					f.recovered(safe)
				}
			})
		}
	}
}

// replicated returns a commit that every host has in every file.
func (f *fleet) replicated() commit {
	f.Helper()
	safe := f.commit()
	for _, h := range f.hosts {
		for _, name := range f.files {
			h.beside(name).receives(safe.value)
		}
	}
	return safe
}

func (f *fleet) recovered(safe commit) {
	f.Helper()
	f.ready()
	f.replicated()
	f.holds(f.primary(nil), []commit{safe})
}

// suffer runs one event, and cuts the primary's power after a delay if status then says ready.
func (f *fleet) suffer(event string, onPrimary bool, delay time.Duration) {
	safe, primary := f.replicated(), f.primary(nil)
	victim := primary
	if !onPrimary {
		victim = f.hosts[(slices.Index(f.hosts, primary)+1)%len(f.hosts)]
	}
	undo := events[event](f, victim)
	time.Sleep(delay)
	s := f.host().status()
	f.Logf("%s at %s (primary: %t); ready after %s: %t %s", event, victim.address, onPrimary, delay, s.FailoverReady, s.FailoverReason)
	powerOn := nothing
	if i := slices.IndexFunc(f.hosts, (*host).isPrimary); s.FailoverReady && i >= 0 {
		powerOn = f.powerCut(f.hosts[i])
		f.primary(f.hosts[i])
		f.commit()
	}
	undo()
	powerOn()
	f.recovered(safe)
}
