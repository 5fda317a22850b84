package sqlite

import (
	"cmp"
	"encoding/binary"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

const (
	waitsLog   = "commits wait for a standby"
	givesUpLog = "going on without the standby"

	// takeoverLimit is longer than any standby waits before it takes over by itself.
	takeoverLimit = failover.MinLease + 3*time.Second
)

var layouts = map[string][]string{"file": fourFiles[:1], "directory": fourFiles[:2]}

// dieInSilence kills a primary whose application has had some time without the bucket and without its standby.
func (f *fleet) dieInSilence(a *host) {
	f.commitsMore(20)
	a.isolate()
	time.Sleep(300 * time.Millisecond)
	a.kill()
}

// awaitLease waits until the primary is no longer a lone host.
func (f *fleet) awaitLease() {
	f.Helper()
	f.await("the lease", func() bool { return !f.heartbeat().Alone() })
}

func (h *host) refuseUploads() {
	h.filter(func(r *http.Request) bool {
		return r.Method != http.MethodPut || !strings.HasSuffix(r.URL.Path, ".ltx")
	})
}

func TestKilledPrimaryLosesNothing(t *testing.T) {
	for _, synchronous := range []string{"NORMAL", "FULL"} {
		for layout, files := range layouts {
			t.Run(synchronous+"/"+layout, func(t *testing.T) {
				if synchronous != "NORMAL" || layout != "file" {
					testenv.SkipUnlessLong(t)
				}
				f := onS3(t, s3test.Start).fleet(files...).loaded(synchronous)
				f.flags = []string{"--interval", "2s"}
				a := f.start(2)[0]
				f.dieInSilence(a)
				commits := f.commits()
				b := f.losesNothing(a)
				b.logged("lossless=true")
				t.Logf("%d commits, and then none for %s", len(commits), f.longestGap(commits[len(commits)-1]))
				b.stop()
				f.holds(f.restoredFiles(), f.commits())
			})
		}
	}
}

// This is the negative control of TestKilledPrimaryLosesNothing.
func TestKilledPrimaryLosesCommitsWithoutTheGate(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db").loaded("NORMAL")
	f.flags = []string{"--interval", "2s", "--async"}
	a := f.start(2)[0]
	f.dieInSilence(a)
	b := f.primary(a)
	b.logged("lossless=false")
	lost := b.lacks(f.commits())
	if len(lost) == 0 {
		t.Fatal("the oracle found no lost commit")
	}
	t.Logf("%d acknowledged commits are lost", len(lost))
}

// The bucket never hears of the new database.
func TestNewDatabaseSurvivesItsPrimary(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet(fourFiles[:2]...).loaded("NORMAL")
	a := f.start(2)[0]
	a.refuseUploads()
	f.perform(a.beside("new.db"), "PRAGMA journal_mode=WAL; "+schema+"INSERT INTO t (value) VALUES ('first')")
	f.powerCut(a)
	b := f.losesNothing(a)
	b.beside("new.db").has("first ")
	b.stop()
	f.restoredDirectory().beside("new.db").has("first ")
}

// A commit with a rollback journal has no frames to stream, so the standby is not current until the bucket has that file.
func TestNewDatabaseWithARollbackJournal(t *testing.T) {
	testenv.SkipUnlessLong(t)
	const create = schema + "INSERT INTO t (value) VALUES ('first')"
	t.Run("before its upload", func(t *testing.T) {
		f := onS3(t, s3test.Start).fleet(fourFiles[:2]...).loaded("NORMAL")
		hosts := f.start(2)
		a, b := hosts[0], hosts[1]
		f.awaitLease()
		a.refuseUploads()
		f.perform(a.beside("new.db"), create)
		powerOn := f.powerCut(a)
		b.staysStandby(takeoverLimit).run(4, "--allow-data-loss", "promote", f.path(b))
		powerOn()
		f.losesNothing(nil).beside("new.db").has("first ")
	})
	t.Run("after its upload", func(t *testing.T) {
		f := onS3(t, s3test.Start).fleet(fourFiles[:2]...).loaded("NORMAL")
		a := f.start(2)[0]
		f.perform(a.beside("new.db"), create)
		f.ready()
		a.refuseUploads()
		f.perform(a.beside("new.db"), "INSERT INTO t (value) VALUES ('second')")
		f.powerCut(a)
		f.losesNothing(a).beside("new.db").has("first second ")
	})
}

func TestPrimaryCutOffFromTheBucketStays(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db").loaded("NORMAL")
	hosts := f.start(2)
	a, b := hosts[0], hosts[1]
	last := f.commit()
	a.silenceBucket()
	b.staysStandby(8 * time.Second)
	a.reconnect()
	f.replicated()
	if s, gap := f.ready(), f.longestGap(last); s.Epoch != 1 || gap > 2*time.Second {
		t.Errorf("epoch %d, and no commit for %s", s.Epoch, gap)
	}
	a.undisturbed()
	f.holds(a, f.commits())

	// This time it dies before the bucket is back.
	a.silenceBucket()
	b.staysStandby(8 * time.Second)
	f.commitsMore(20)
	f.powerCut(a)
	f.losesNothing(a)
}

// The VACUUM's WAL leaves Litestream no room to stage its file.
func TestVacuumOnASmallDisk(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db").loaded("NORMAL")
	f.diskMB = 100
	a := f.launch(f.add().ballast(20)).healthy()
	f.diskMB = 0
	f.launch(f.add())
	f.ready()
	free := a.leaveRoom(32 << 20)
	f.perform(a, "VACUUM")
	a.logged("no room for a copy")
	time.Sleep(takeoverLimit) // in which a primary of 1.0 resigned
	f.commit()
	f.holds(f.primary(nil), f.commits())
	free()
	f.ready()
	f.replicated()
	old := f.primary(nil)
	f.powerCut(old)
	f.losesNothing(old)
}

// leaveRoom uses up all but so many bytes of the host's disk.
func (h *host) leaveRoom(bytes int) (free func()) {
	room := h.db + ".room"
	h.check(os.WriteFile(room, make([]byte, bytes), 0o600))
	free = h.fill()
	h.check(os.Remove(room))
	return free
}

func TestPrimaryWhoseUploadsFailStaysUntilItDies(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for layout, files := range layouts {
		t.Run(layout, func(t *testing.T) {
			f := onS3(t, s3test.Start).fleet(files...).loaded("NORMAL")
			hosts := f.start(2)
			a, b := hosts[0], hosts[1]
			a.refuseUploads()
			b.staysStandby(20 * time.Second)
			f.host().run(3, "ALARM", "status", f.url)
			f.commitsMore(20)
			a.undisturbed()
			f.powerCut(a)
			f.losesNothing(a).stop()
			f.holds(f.restoredFiles(), f.commits())
		})
	}
}

func TestStandbyThatWasGivenUpNeedsConsent(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for name, lose := range map[string]func(a, b *host){
		"killed": func(_, b *host) { b.kill() },
		"frozen": func(_, b *host) { failures["frozen holdfast"](b) },
		"silent": func(a, _ *host) { a.wire.cut() },
	} {
		t.Run(name, func(t *testing.T) {
			f := onS3(t, s3test.Start).fleet("app.db").loaded("NORMAL")
			hosts := f.start(2)
			a, b := hosts[0], hosts[1]
			safe := f.replicated()
			lose(a, b)
			a.logged(givesUpLog)
			f.commitsMore(20)
			if gap := f.longestGap(safe); gap > 2*time.Second || a.starts() != 1 {
				t.Errorf("no commit for %s, and %d starts of the application", gap, a.starts())
			}
			f.host().run(3, "Failover: not ready", "status", f.url)

			a.refuseUploads()
			f.commitsMore(20)
			f.powerCut(a)
			switch name {
			case "killed":
				f.launch(b).startsAsStandby()
			case "frozen":
				f.check(b.cmd.Process.Signal(syscall.SIGCONT))
			}
			b.staysStandby(takeoverLimit).answers("/health", http.StatusServiceUnavailable, "may lose the commits")
			if p := b.promoteWithLoss(b.db); p.Lossless || p.Synchronous || p.MaxLoss <= 0 {
				t.Errorf("the promotion has %+v", p)
			}
			f.commit()
			f.holds(b, []commit{safe})
		})
	}
}

func TestSpareReplacesTheStandby(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db").loaded("NORMAL")
	a := f.start(3)[0]
	var named, spares int
	for _, h := range f.ready().Hosts {
		switch {
		case h.Synchronous && h.Ready && !h.Spare:
			named++
		case h.Spare && !h.Synchronous && !h.Ready:
			spares++
		}
	}
	if named != 1 || spares != 1 {
		t.Fatalf("status has %d synchronous standbys and %d spares", named, spares)
	}
	first, last := f.standby(), f.commit()
	first.kill()
	a.logged(givesUpLog)
	spare := f.standby()
	if gap := f.longestGap(last); gap > 2*time.Second {
		t.Errorf("no commit for %s", gap)
	}

	// The first standby comes back with a log that is no longer current.
	a.refuseUploads()
	f.commitsMore(20)
	f.powerCut(a)
	f.launch(first)
	if f.losesNothing(a) != spare {
		t.Error("the former standby took over")
	}
}

// loseWALTail removes the last frames that no checkpoint has flushed, as a power cut does with synchronous=NORMAL.
func (h *host) loseWALTail() {
	h.Helper()
	const walHeader, frameHeader = 32, 24
	index, err := os.ReadFile(h.db + "-shm")
	h.check(err)
	order := binary.NativeEndian
	pageSize, frames, flushed := int64(order.Uint16(index[14:])), int64(order.Uint32(index[16:])), int64(order.Uint32(index[128:]))
	h.check(os.Truncate(h.db+"-wal", walHeader+max(flushed, frames-10)*(frameHeader+pageSize)))
	h.check(os.Remove(h.db + "-shm"))
}

// cutAllPower leaves the last acknowledged commits only in the standby's log.
func (f *fleet) cutAllPower(a, b *host) {
	f.Helper()
	f.awaitLease()
	a.refuseUploads()
	f.commitsMore(30)
	rejoinA, rejoinB := a.isolate(), b.isolate()
	b.kill()
	a.kill()
	for _, name := range f.files {
		a.beside(name).loseWALTail()
	}
	copied := f.host()
	f.copyFiles(a.db, a.db+"-wal", filepath.Dir(copied.db))
	if len(copied.lacks(f.commits())) == 0 {
		f.Fatal("the primary's file has lost no commit")
	}
	f.reboot(a)
	f.reboot(b)
	rejoinA()
	rejoinB()
}

func TestPrimaryThatLostItsTailWaitsForTheStandby(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for layout, files := range layouts {
		for _, command := range []string{"run", "replicate"} {
			t.Run(command+"/"+layout, func(t *testing.T) {
				f := onS3(t, s3test.Start).fleet(files...).loaded("NORMAL")
				a, b := f.add(), f.add()
				launch := f.launch
				if command == "replicate" {
					launch = (&manualHosts{fleet: f, replicating: a}).launch
				}
				launch(a).healthy()
				launch(b).isSynchronous()
				f.replicated()
				f.cutAllPower(a, b)

				launch(a).logged("waiting for the standby")
				a.staysStandby(takeoverLimit).run(4, "--allow-data-loss", "promote", f.path(a))
				launch(b)
				if successor := f.losesNothing(nil); command == "replicate" && successor != a {
					t.Error("a host that runs follow took over")
				}
				f.replicated()
			})
		}
	}
}

// The standby never comes back.
func TestPrimaryThatLostItsTailGoesOnWithConsent(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db").loaded("NORMAL")
	hosts := f.start(2)
	a := hosts[0]
	safe := f.replicated()
	f.cutAllPower(a, hosts[1])
	f.launch(a).logged("waiting for the standby")
	a.promoteWithLoss(a.db)
	f.holds(a, []commit{safe, f.commit()})
	a.isIntact()
}

func TestSecondReplicateLeavesALivingPrimaryAlone(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for _, disk := range []string{"empty disk", "restored copy"} {
		t.Run(disk, func(t *testing.T) {
			f := onS3(t, s3test.Start).fleet("app.db").loaded("NORMAL")
			a := f.add()
			a.replicate("--exec", f.application(a)).healthy()
			f.commitsMore(20)
			a.silenceBucket()
			time.Sleep(takeoverLimit)
			b := f.host()
			if disk == "restored copy" {
				b = f.restored()
			}
			b.once(4, "")
			a.reconnect()
			a.answers("/health", http.StatusOK, `"epoch":1`).undisturbed()
			a.stop()
			f.holds(f.restored(), f.commits())
		})
	}
}

func TestEmptyDiskRestoresByItselfOnlyOnALoneHost(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for name, lone := range map[string]bool{"lone host": true, "other hosts": false} {
		t.Run(name, func(t *testing.T) {
			s := onDirectory(t)
			a := s.host().insert("a").replicate(idleApplication).healthy()
			if lone {
				a.kill()
				s.host().replicate(idleApplication).healthy().has("a ")
				return
			}
			b := s.host().follow().isSynchronous()
			s.await("a report that the standby has met the primary", func() bool {
				return exec.CommandContext(t.Context(), "grep", "-rq", "newcomer", filepath.Join(s.dir, "holdfast/hosts")).Run() != nil
			})
			b.kill()
			a.logged(givesUpLog)
			a.kill()
			s.host().once(4, "other hosts have run this database")
		})
	}
}

func (h *host) killApplication() {
	h.Helper()
	starts := h.starts()
	h.check(syscall.Kill(h.applicationPID(), syscall.SIGKILL))
	h.await("a restart of the application", func() bool { return h.starts() > starts })
}

func TestApplicationRestartsInPlaceWithoutTheBucket(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for name, size := range map[string]int{"with a standby": 2, "alone": 1} {
		t.Run(name, func(t *testing.T) {
			f := onS3(t, s3test.Start).fleet("app.db").loaded("NORMAL")
			f.command = func(h *host) string { return "exec " + f.application(h) }
			a := f.startLarge(size, 0)[0]
			f.outage(0, func() {
				time.Sleep(failover.MinLease + time.Second)
				last := f.commit()
				a.killApplication()
				f.commitsMore(20)
				if gap := f.longestGap(last); gap > 2*time.Second {
					t.Errorf("no commit for %s", gap)
				}
			})
			f.settle()
			a.answers("/health", http.StatusOK, `"role":"primary","epoch":1`)
			f.holds(a, f.commits())
			if size > 1 { // the new application is behind the gate too
				f.dieInSilence(a)
				f.losesNothing(a)
			}
		})
	}
}

func TestApplicationThatKeepsFailingMoves(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onDirectory(t).fleet("app.db").loaded("NORMAL")
	f.command = func(h *host) string { return `test -e "$HOME/bad" && exit 7; exec ` + f.application(h) }
	a := f.start(2)[0]
	f.check(os.WriteFile(a.beside("../bad").db, nil, 0o600))
	a.killApplication()
	a.exits(2, "exit status 7")
	f.losesNothing(a).logged("has not exited since it was moved")
}

func TestFrozenPrimaryGetsTimeAndLosesNothing(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db").loaded("NORMAL")
	hosts := f.start(2)
	a, b := hosts[0], hosts[1]
	thaw := failures["frozen holdfast"](a)
	b.staysStandby(2500 * time.Millisecond)
	thaw()
	f.commitsMore(20)
	if s := f.ready(); s.Epoch != 1 {
		t.Fatalf("epoch %d after a short stall", s.Epoch)
	}

	thaw = failures["frozen holdfast"](a)
	f.losesNothing(a)
	thaw()
	f.ready()
	f.holds(b, f.commits())
}

// asNobody has the fleet's hosts run as that user, who gets a copy of the application.
func (f *fleet) asNobody(t *testing.T) *fleet {
	requireRoot(t)
	dir := f.TempDir()
	f.copyFiles(f.self, dir)
	f.self, f.user = filepath.Join(dir, filepath.Base(f.self)), &syscall.Credential{Uid: nobody, Gid: nobody}
	f.check(os.Chmod(filepath.Dir(dir), 0o755))
	f.giveAway(dir, filepath.Dir(f.log), cmp.Or(f.jobs, dir))
	return f
}

func (s *site) giveAway(dirs ...string) {
	s.Helper()
	s.check(exec.CommandContext(s.Context(), "chown", slices.Concat([]string{"-R", "65534:65534"}, dirs)...).Run())
}

func TestUnprivilegedUserLosesNothing(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet(fourFiles[:2]...).loaded("NORMAL").asNobody(t)
	a := f.start(2)[0]
	f.dieInSilence(a)
	f.losesNothing(a)
}

func TestUninspectableApplicationIsNotReady(t *testing.T) {
	testenv.SkipUnlessLong(t)
	f := onS3(t, s3test.Start).fleet("app.db").loaded("NORMAL").asNobody(t) // root may inspect any process
	f.env = append(f.env, "UNDUMPABLE=1")
	a, b := f.launch(f.add()).healthy(), f.launch(f.add())
	a.logged("cannot look into process")
	observer := f.host()
	observer.awaitStatus("CAP_SYS_PTRACE")
	for range 3 {
		f.commitsMore(100)
		observer.run(3, "Failover: not ready", "status", f.url)
	}
	a.undisturbed()
	f.dieInSilence(a)
	b.staysStandby(takeoverLimit).run(4, "--allow-data-loss", "promote", b.db)
}
