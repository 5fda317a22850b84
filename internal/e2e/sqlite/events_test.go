package sqlite

import (
	"database/sql"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"time"
)

func nothing() {}

// powerCut silences and kills a host. powerOn makes its state directory look as after a reboot.
func (f *fleet) powerCut(h *host) (powerOn func()) {
	rejoin := h.isolate()
	h.kill()
	return func() {
		f.reboot(h)
		rejoin()
		f.launch(h)
	}
}

// reboot copies the state directory of a stopped host, which makes it another instance.
func (f *fleet) reboot(h *host) {
	state := h.db + "-holdfast"
	if len(f.files) > 1 {
		state = h.beside(".holdfast/catalog.db-holdfast").db
	}
	if present(state) && os.Rename(state, state+".old") == nil {
		_ = exec.CommandContext(f.Context(), "cp", "-a", state+".old", state).Run() // the disk may be full
		_ = os.RemoveAll(state + ".old")
	}
}

// transaction keeps a transaction open on a host's file, as a forgotten shell does.
func transaction(h *host, mode, query string) (end func()) {
	db, _ := sql.Open("sqlite", "file:"+h.db+"?_pragma=busy_timeout(5000)&mode="+mode)
	db.SetMaxOpenConns(1)
	_, _ = db.ExecContext(h.Context(), query) // on a standby, it may meet a restore
	return func() { _ = db.Close() }
}

// keepOpen connects to a host's file for a while. It outlasts end, because holdfast learns of a copy only after that.
func (f *fleet) keepOpen(h *host) (end func()) {
	disconnect := transaction(h, "ro", "SELECT count(*) FROM t")
	return func() {
		time.Sleep(time.Second)
		disconnect()
	}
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
	"handover": func(f *fleet, h *host) func() {
		if h.isPrimary() {
			h = f.primaryFirst()[1]
		}
		f.handOver(h)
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
		_, _ = os.Remove(h.db+"-wal"), os.Remove(h.db+"-shm")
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
	"cp over the file": func(f *fleet, h *host) func() { // while that is open, because otherwise it is a restore
		development := f.host().insert("development").db
		defer f.keepOpen(h)()
		f.copyFiles(development, h.db)
		return nothing
	},
	"mv over the file": func(f *fleet, h *host) func() { // of a download that has failed
		f.check(os.WriteFile(h.db+".tmp", []byte("404 Not Found"), 0o600))
		f.check(os.Rename(h.db+".tmp", h.db))
		return nothing
	},
	"partition": func(f *fleet, h *host) func() { // a wire cannot tell the standbys apart, so all lose their link
		h.silenceBucket()
		repair := f.cutLinks()
		return func() { repair(); h.reconnect() }
	},
	"bucket cut": func(_ *fleet, h *host) func() { h.silenceBucket(); return h.reconnect },
	"link cut":   func(f *fleet, _ *host) func() { return f.cutLinks() },
	"flapping link": func(f *fleet, _ *host) func() { // the silences lie around the time after which a standby is given up
		for silence := 100 * time.Millisecond; silence < time.Second; silence += 200 * time.Millisecond {
			repair := f.cutLinks()
			time.Sleep(silence)
			repair()
			time.Sleep(silence)
		}
		return nothing
	},
	"dropped link": func(f *fleet, _ *host) func() { f.primary(nil).wire.dropConnections(); return nothing },
	"slow link": func(f *fleet, _ *host) func() {
		w := f.primary(nil).wire
		w.delay.Store(int64(50 * time.Millisecond))
		return func() { w.delay.Store(0) }
	},
	"bucket outage": func(f *fleet, _ *host) func() { f.outage(8*time.Second, nothing); return nothing },
	"bucket stall":  func(f *fleet, _ *host) func() { f.store.Stall(7 * time.Second); return nothing },
	"reload": func(f *fleet, h *host) func() {
		h.run(0, "", "reload", f.path(h))
		return nothing
	},
	"slow bucket": func(_ *fleet, h *host) func() {
		h.filter(func(*http.Request) bool { time.Sleep(400 * time.Millisecond); return true })
		return h.reconnect
	},
}

// eventFates says what an event may do to the commits of its time that pass no gate. The other events may lose none.
var eventFates = map[string]fate{
	"power cut":           inKeptFile,
	"full disk":           inKeptFile,
	"partition":           inKeptFile,
	"rm of the state":     inKeptFile,
	"rm of the file":      destroyed,
	"rm of the journals":  destroyed,
	"rm of the directory": destroyed,
	"cp over the file":    destroyed,
	"mv over the file":    destroyed,
}
