package sqlite

import (
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const (
	sealedLog   = `msg="sealed the database"`
	unsealedLog = `msg="unsealed the database"`
)

// stopReport is what a primary's last heartbeat says of its file.
type stopReport struct {
	Complete     bool `json:"complete"`
	Sealed       bool `json:"sealed"`
	LeftWritable bool `json:"left_writable"`
}

func (s *site) readJSON(path string, into any) {
	s.Helper()
	text, err := os.ReadFile(path)
	s.check(err)
	s.check(json.Unmarshal(text, into))
}

// firstEpochEnded checks the last heartbeat of epoch 1 in a directory bucket.
func (s *site) firstEpochEnded(want stopReport) {
	s.Helper()
	var got stopReport
	s.readJSON(filepath.Join(s.dir, "holdfast/heartbeats/0000000001.json"), &got)
	if got != want {
		s.Errorf("the last heartbeat has %+v, want %+v", got, want)
	}
}

func TestStopSealsUnlessNoStandbyCanTakeOver(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for name, c := range map[string]struct {
		standby func(b *host)
		sealed  bool
	}{
		"no standby":      {func(*host) {}, false},
		"stopped standby": {func(b *host) { b.follow().healthy().stop() }, false},
		"running standby": {func(b *host) { b.follow().healthy() }, true},
		"killed standby":  {func(b *host) { b.follow().healthy().kill() }, true},
	} {
		t.Run(name, func(t *testing.T) {
			s := onDirectory(t)
			a, b := s.host().insert("a").replicate(idleApplication).healthy(), s.host()
			c.standby(b)
			a.stop()
			s.firstEpochEnded(stopReport{Complete: true, Sealed: c.sealed, LeftWritable: !c.sealed})
			if c.sealed {
				a.refusesWrites().logged(sealedLog)
			} else {
				a.insert("own")
			}

			if name != "running standby" {
				b.follow().answers("/health", 503, `"role":"standby"`).receives("a")
			}
			var p struct{ Lossless, Sealed bool }
			s.check(json.Unmarshal(b.run(0, "", "promote", b.db, "--planned", "--json"), &p))
			if !p.Lossless || p.Sealed != c.sealed {
				t.Errorf("the promotion has %+v", p)
			}
			b.insert("b").has("a b ")
			a.once(4, "superseded")
			a.refusesWrites()
		})
	}
}

func TestStopSealsIfItCannotReadTheReports(t *testing.T) {
	testenv.SkipUnlessLong(t)
	a := onS3(t, s3test.Start).host().insert("a").replicate(idleApplication).healthy()
	a.site.host().follow().isSynchronous().stop() // a lone host knows that there is no other
	a.filter(func(r *http.Request) bool { return !strings.Contains(r.URL.Query().Get("prefix"), "holdfast/hosts") })
	a.stop()
	a.refusesWrites().reconnect()
	a.replicate(idleApplication).healthy().insert("b").logged(unsealedLog)
}

func TestSealNeverReachesTheBucket(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for _, megabytes := range []int{0, 2} { // a new epoch begins with a snapshot, or with a base
		t.Run(fmt.Sprint(megabytes, " MB"), func(t *testing.T) {
			for layout, files := range map[string][]string{"file": fourFiles[:1], "directory": fourFiles[:2]} {
				t.Run(layout, func(t *testing.T) { sealNeverReachesTheBucket(onS3(t, s3test.Start).fleet(files...), megabytes) })
			}
		})
	}
}

func sealNeverReachesTheBucket(f *fleet, megabytes int) {
	hosts := f.startLarge(2, megabytes)
	a, b := hosts[0], hosts[1]
	restoresAreWritable := func() {
		f.Helper()
		f.await("an epoch that Litestream can restore", func() bool { return !a.status().NeedsBase })
		f.restoredByLitestream().insert("own")
		restored := f.restoredFiles()
		for _, name := range f.files {
			restored.beside(name).insert("own")
		}
	}
	f.replicated()
	b.kill()
	a.stop()
	a.refusesWrites()
	restoresAreWritable()
	atTheStop := "--to-time=" + time.Now().Format(time.RFC3339Nano)

	f.launch(a).healthy().logged(unsealedLog)
	restoresAreWritable()
	f.launch(b)
	f.ready()
	f.handOver(b)
	f.ready()
	restoresAreWritable()
	f.restoredFiles(atTheStop).insert("own")
}

// notifySocket stands for systemd. The function waits until the host reports that it has started.
func (h *host) notifySocket() (awaitReady func()) {
	dir, err := os.MkdirTemp("", "notify") // the test's directory is too long for a socket's path
	h.check(err)
	h.Cleanup(func() { _ = os.RemoveAll(dir) })
	socket, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: filepath.Join(dir, "socket")})
	h.check(err)
	h.Cleanup(func() { _ = socket.Close() })
	h.env = append(h.env, "NOTIFY_SOCKET="+socket.LocalAddr().String())
	return func() {
		h.Helper()
		h.check(socket.SetReadDeadline(time.Now().Add(patience)))
		for message := make([]byte, 4096); !strings.Contains(string(message), "READY=1"); {
			_, err := socket.Read(message)
			h.check(err)
		}
	}
}

// Another host may have taken over, and cron starts as soon as the unit has.
func TestStartAfterACrashSealsWithoutTheBucket(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for layout, files := range map[string][]string{"file": fourFiles[:1], "directory": fourFiles[:2]} {
		for _, command := range []string{"run", "replicate"} {
			t.Run(layout+"/"+command, func(t *testing.T) {
				f := onS3(t, s3test.Start).fleet(files...)
				a := f.add()
				start := func() *host { return a.start(command, f.path(a), f.url, "--exec", f.application(a)) }
				start().healthy()
				f.replicated()
				f.await("every database in the bucket", func() bool { return layout == "file" || len(a.status().Files) == len(files) })
				a.kill()
				a.insert("unreplicated").filter(func(*http.Request) bool { return a.swallow() })
				awaitReady := a.notifySocket()
				start()
				awaitReady()
				for _, name := range files {
					a.beside(name).refusesWrites()
				}
				a.kill()
				a.refusesWrites().reconnect()

				start().healthy().insert("after").stop()
				f.holds(f.restoredFiles(), f.commits())
				f.restoredFiles().insert("own").receives("unreplicated")
			})
		}
	}
}

// The primary dies before its catalog lists a new database.
func TestStartAfterACrashSealsANewDatabase(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet(fourFiles[:2]...)
	a := f.launch(f.add()).healthy()
	a.kill()
	added := a.beside("new.db").insert("new")
	a.disconnect()
	awaitReady := a.notifySocket()
	f.launch(a)
	awaitReady()
	added.refusesWrites()
	a.reconnect()
	a.healthy().logged("replicating file=new.db")
	added.insert("after")
	a.stop()
	f.restoredDirectory().beside("new.db").has("new after ")
}

func TestOnlyHostStaysWritableWhileItWaitsForTheBucket(t *testing.T) {
	testenv.SkipUnlessLong(t)
	a := onS3(t, s3test.Start).host().insert("a")
	a.automatic(idleApplication).healthy().stop()
	a.disconnect()
	a.automatic(idleApplication).answers("/health", 503, "starting").insert("b")
	a.answers("/primary", 200, "bucket_unreachable").insert("c").reconnect()
	a.healthy().stop()
	a.restored().has("a b c ")
}

func TestLostLeaseSeals(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for layout, files := range map[string][]string{"file": fourFiles[:1], "directory": fourFiles[:2]} {
		t.Run(layout, func(t *testing.T) {
			f := onS3(t, s3test.Start).fleet(files...)
			f.flags = append(f.flags, "--max-pause=5s")
			hosts := f.start(2)
			a := hosts[0]
			y := f.withForeignWriters()
			f.outage(0, func() {
				defer f.cutLinks()()
				a.logged("paused the application")
				a.answers("/health", 503, "no_role").logged(sealedLog)
				for _, name := range files {
					a.beside(name).refusesWrites()
				}
			})
			a.healthy().insert("resumed").logged(unsealedLog)
			f.ready()
			y.awaitWriters()
			y.finish()
		})
	}
}

func TestOpenWriteTransactionFailsAHandover(t *testing.T) {
	testenv.SkipUnlessLong(t)
	withEachFleet(t, func(f *fleet) {
		hosts := f.start(2)
		a, b := hosts[0], hosts[1]
		f.replicated()
		console := a.console()
		_, err := console.db.ExecContext(f.Context(), "BEGIN IMMEDIATE; INSERT INTO t (value) VALUES ('open')")
		f.check(err)
		b.run(4, "", "promote", f.path(b), "--planned")
		b.refusesWrites()
		_, err = console.db.ExecContext(f.Context(), "COMMIT")
		f.check(err)
		a.logged("resuming as the primary")
		f.ready()
		f.replicated()
		b.receives("open")

		f.handOver(b)
		console.onlyReads()
		f.ready()
		f.holds(b, f.commits())
		a.keepsNothing()
	})
}

func TestCommitOfATransactionThatOutlastsADeployIsKept(t *testing.T) {
	testenv.SkipUnlessLong(t)
	withEachFleet(t, func(f *fleet) {
		hosts := f.start(2)
		a, b := hosts[0], hosts[1]
		f.replicated()
		console, files := a.console(), f.statFiles()
		_, err := console.db.ExecContext(f.Context(), "BEGIN IMMEDIATE; INSERT INTO t (value) VALUES ('open')")
		f.check(err)
		f.check(a.cmd.Process.Signal(syscall.SIGTERM))
		a.exits(130, "end the write transaction")
		f.primary(a).receives("before")

		f.launch(a).answers("/health", 503, "no_role").answers("/health", 503, "end the write transaction")
		_, err = console.db.ExecContext(f.Context(), "COMMIT")
		f.check(err)
		f.ready()
		later := f.replicated()
		console.onlyReads()
		console.sees(later.value)
		a.logged("kept old file")
		a.kept(".old-*[0-9]").insert("own").receives("open")
		if setOf(a.rows() + b.rows())["open"] {
			f.Error("the commit is in the database")
		}
		f.requireSameFiles(files)
	})
}

// A connection that has read the seal would stay read-only, and holdfast cannot restart this application.
func TestRestartWithoutExecKeepsTheApplicationWriting(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for layout, files := range map[string][]string{"file": fourFiles[:1], "directory": fourFiles[:2]} {
		t.Run(layout, func(t *testing.T) {
			f := onDirectory(t).fleet(files...)
			a, b := f.add().insert("a"), f.add()
			start := func() *host { return a.start("replicate", f.path(a), f.url).healthy() }
			application := start().console()
			b.start("follow", f.url, f.path(b)).healthy()

			a.stop()
			f.firstEpochEnded(stopReport{LeftWritable: true})
			f.check(application.write("stopped"))
			start()
			f.check(application.write("restarted"))
			a.kill()
			f.check(application.write("killed"))
			start()
			f.check(application.write("last"))
			b.receives("last")
			b.has("a before stopped restarted killed last ")

			f.check(application.db.Close())
			a.stop()
			a.refusesWrites()
		})
	}
}

func TestDatabaseCreatedOnAStandbyIsToldAndKept(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet(fourFiles[:2]...)
	r := f.notifying("")
	hosts := f.start(2)
	a, b := hosts[0], hosts[1]
	local := b.beside("new.db").insert("local")
	b.logged("database is not replicated, because this host is a standby")
	r.hears("event standby_modified")
	b.stop()
	f.launch(b)
	f.ready()
	local.has("local ")

	a.beside("new.db").insert("replicated")
	local.receives("replicated")
	local.refusesWrites().has("replicated ")
	local.kept(".old-*[0-9]").has("local ")
}
