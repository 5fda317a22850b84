package sqlite

import (
	"bytes"
	"fmt"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// unsealedStop is what promote says of a primary that uploaded every commit and stayed writable.
const unsealedStop = "stopped and uploaded every commit. Its file was not sealed, so anything written there since is missing."

// pair starts a primary with a writing application, and a standby that has some of its rows.
func (s *site) pair(flags ...string) (a, b *host) {
	a, b = s.host().wired(), s.host().wired()
	a.replicate(append(flags, a.writer())...).healthy()
	b.follow(b.writer(), "--rejoin").healthy().isSynchronous().receives(a.writes())
	return a, b
}

// isSynchronous waits until commits wait for this standby.
func (h *host) isSynchronous() *host {
	h.Helper()
	return h.answers("/health", http.StatusOK, `"synchronous":true`)
}

func (h *host) hasAllOf(old *host) {
	h.Helper()
	acked := old.acked() // first, because old may still be writing
	rows := strings.Fields(h.rows())
	for _, value := range acked {
		if !slices.Contains(rows, value) {
			h.Fatalf("acknowledged row %s is lost", value)
		}
	}
}

func TestPlannedHandoverAndBack(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onS3(t, s3test.Start)
	a, b := s.pair()
	b.answers("/primary", 503, "standby")
	a.run(4, "already the primary", "promote", a.db)
	if p := b.promote("--planned"); !p.Lossless || p.Epoch != 2 || p.MaxLoss != 0 {
		t.Fatalf("%+v", p)
	}
	a.exits(4, "superseded by epoch 2")
	a.refusesWrites().hasAllOf(a)
	b.answers("/primary", 200, "").hasAllOf(a)

	a.follow("--rejoin").receives(b.writes())
	a.healthy().keepsNothing().hasAllOf(a)
	a.run(0, "Every commit was kept", "promote", a.db, "--planned")
	a.hasAllOf(b)
	s.restored().has(a.rows())
	b.answers("/health", 200, `"standby","epoch":3`)
	b.run(4, "without --exec", "promote", b.db, "--planned")
	a.answers("/primary", 200, "")
}

// The old primary comes back after a freeze during which its Litestream keeps running, a crash, or a network partition.
// With --async, it has commits of its own by then. Otherwise, its application cannot commit without the standby.
func TestCaseLitestream224OldPrimaryReturns(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Run("synchronous", func(t *testing.T) { oldPrimaryReturns(onS3(t, s3test.Start), false) })
	t.Run("asynchronous", func(t *testing.T) { oldPrimaryReturns(onS3(t, s3test.Start), true) })
}

func oldPrimaryReturns(s *site, async bool) {
	mode := fmt.Sprint("--async=", async)
	old, next := s.host().wired(), s.host().wired()
	old.replicate(old.writer(), mode).healthy()
	next.follow(next.writer(), mode).healthy()
	for round := range testenv.Rounds(3, 20) {
		safe := old.writes()
		next.receives(safe)
		if !async {
			next.isSynchronous()
		}
		var comeBack func()
		switch round % 3 {
		case 0:
			old.wire.cut()
			comeBack = failures["frozen holdfast"](old)
		case 1:
			old.kill()
			comeBack = func() { old.replicate(old.writer(), mode) }
		case 2:
			comeBack = old.isolate()
		}
		var p sqlite.Promotion
		if async {
			p = next.promoteWithLoss(next.db)
			old.insert("diverged")
		} else {
			p = next.promote()
		}
		if p.Lossless == async || p.Synchronous == async || (p.MaxLoss > 0) != async {
			s.Fatalf("round %d: %+v", round, p)
		}
		fresh, third := next.writes(), s.host().wired()
		third.follow(third.writer(), mode).receives(fresh)
		comeBack()
		old.exits(4, "superseded")
		old.refusesWrites().hasAllOf(old)
		if async {
			old.receives("diverged")
		} else {
			next.hasAllOf(old)
		}
		got := s.restored().rows()
		if !strings.HasPrefix(next.rows(), got) || !strings.Contains(got, safe+" ") || !strings.Contains(got, fresh+" ") || strings.Contains(got, "diverged") {
			s.Fatalf("round %d: restored %q, the primary has %q", round, got, next.rows())
		}
		old, next = next, third.healthy()
	}
}

func TestSimultaneousPromotions(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for name, open := range map[string]func(*testing.T) *site{
		"directory": onDirectory,
		"versitygw": func(t *testing.T) *site { return onS3(t, s3test.Start) },
		"garage":    func(t *testing.T) *site { return onS3(t, s3test.StartGarage) },
	} {
		t.Run(name, func(t *testing.T) {
			s := open(t)
			primary := s.host().replicate().healthy()
			standbys := []*host{s.host().follow(), s.host().follow(), s.host().follow()}
			for round := range 4 {
				primary.insert(fmt.Sprint(round))
				for _, h := range standbys {
					h.receives(fmt.Sprint(round))
				}
				primary.kill() // it runs without --exec, so no standby is sure to have its commits
				var all sync.WaitGroup
				codes := make([]int, len(standbys))
				for i, h := range standbys {
					all.Go(func() { codes[i], _, _ = h.try("promote", h.db, "--allow-data-loss") })
				}
				all.Wait()
				if !slices.Equal(slices.Sorted(slices.Values(codes)), []int{0, 4, 4}) {
					t.Fatalf("exit codes %v, want one winner", codes)
				}
				winner := slices.Index(codes, 0)
				primary, standbys[winner] = standbys[winner].healthy(), s.host().follow()
			}
			s.restored().has("0 1 2 3 ")
		})
	}
}

// A promotion is killed just before and just after each of its writes to the bucket.
func TestKilledPromotion(t *testing.T) {
	testenv.SkipUnlessLong(t)
	const writes = 7 // bid, claim, hint, start, heartbeat, snapshot, published start
	for step := range int32(2 * writes) {
		for _, finisher := range []string{"same host", "other host"} {
			t.Run(fmt.Sprint(step, " ", finisher), func(t *testing.T) {
				s := onS3(t, s3test.Start)
				s.host().insert("a").once(0, "")
				b := s.host().follow()
				b.receives("a")
				var puts atomic.Int32
				victim := b.cmd.Process
				b.filter(func(r *http.Request) bool {
					after := puts.Load() > step/2
					if after || r.Method == http.MethodPut && puts.Add(1) > step/2 && step%2 == 0 {
						_ = victim.Kill()
						return false
					}
					return true
				})
				b.try("promote", b.db)
				b.exits(-1, "")
				b.reconnect()
				if finisher == "other host" {
					c := s.host().replicate().healthy().insert("b")
					b.follow("--rejoin").receives("b")
					b = c
				} else if b.follow().startsAsStandby() {
					b.promote()
					b.insert("b")
				} else {
					b.insert("b")
				}
				b.stop()
				s.restored().has("a b ")
			})
		}
	}
}

func (h *host) startsAsStandby() bool {
	var body string
	h.await("a role", func() bool {
		_, body = h.get("/health")
		return body != "" && !strings.Contains(body, "starting")
	})
	return strings.Contains(body, `"role":"standby"`)
}

func TestFenceAfterPreventsTwoWriters(t *testing.T) {
	testenv.SkipUnlessLong(t)
	a, b := onS3(t, s3test.Start).pair("--fence-after", "5s")
	a.isolate()
	b.promote()
	before := len(a.acked())
	a.exits(2, "--fence-after")
	if after := len(a.acked()); after != before {
		t.Errorf("the old primary acknowledged %d rows after the promotion", after-before)
	}
	b.hasAllOf(a)
	a.disconnect()
	a.once(2, "cannot reach")
}

func TestFailedPlannedHandoverLosesNothing(t *testing.T) {
	testenv.SkipUnlessLong(t)
	a, b := onS3(t, s3test.Start).pair()
	a.disconnect()
	b.run(4, "did not confirm", "promote", b.db, "--planned")
	b.run(4, "could lose commits", "promote", b.db, "--planned")
	a.reconnect()
	b.receives(a.writes())
	a.answers("/health", 200, `"epoch":1`) // an abandoned claim stops nobody
	b.healthy()
	b.promote("--planned")
	b.hasAllOf(a)
}

// The primary begins to give the standby up, and finds its claim. Nothing can release the commit that waits meanwhile.
func TestPlannedHandoverToAStandbyThatStalls(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for name, files := range layouts {
		t.Run(name, func(t *testing.T) {
			f := onS3(t, s3test.Start).fleet(files...).loaded("FULL")
			f.env = append(f.env, "GRACEFUL=1")
			f.flags = []string{"--stop-timeout", "10m", "--fence-after", "20s"}
			hosts := f.start(2)
			a, b := hosts[0], hosts[1]
			f.commitsMore(20)

			promote := b.command(t.Context(), "promote", f.path(b), "--planned")
			var said bytes.Buffer
			promote.Stdout, promote.Stderr = &said, &said
			f.check(promote.Start())
			b.logged("claimed epoch")
			f.check(b.cmd.Process.Signal(syscall.SIGSTOP))
			a.logged("newer epoch claimed")
			f.check(b.cmd.Process.Signal(syscall.SIGCONT))
			a.logged("msg=stopped")
			if err := promote.Wait(); err != nil {
				t.Fatalf("promote: %v: %s", err, &said)
			}
			f.losesNothing(a)
		})
	}
}

func TestHandoverWithAConnectionOutsideExec(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for _, mode := range []string{"rw", "ro"} {
		t.Run(mode, func(t *testing.T) {
			s := onDirectory(t)
			a := s.host().insert("a").replicate("--exec", "sleep 100").healthy()
			b := s.host().follow().healthy()
			worker := console{a, a.open(mode)}
			defer func() { _ = worker.db.Close() }()
			worker.sees("a")
			b.run(0, "Nothing was lost", "promote", b.db, "--planned")
			s.requireSealError(worker.write("lost"))
			a.exits(4, "superseded")

			b.insert("b")
			a.follow("--rejoin").receives("b")
			worker.sees("b")
			a.keepsNothing().has("a b ")
		})
	}
}

func TestPromoteStoppedAndDamagedStandby(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	s.host().insert("precious").once(0, "")
	b := s.host().follow()
	b.receives("precious")
	b.stop()
	data, err := os.ReadFile(b.db)
	s.check(err)
	s.check(os.WriteFile(b.db, []byte(strings.Replace(string(data), "precious", "bit-rot!", 1)), 0o600))
	b.run(0, unsealedStop, "promote", b.db, "--exec", "true")
	b.kept(".modified").has("bit-rot! ")
	s.restored().has("precious ")
}

func TestRestoreAcrossEpochsAndRetention(t *testing.T) {
	testenv.SkipUnlessLong(t)
	s := onDirectory(t)
	now := func() string { return "--to-time=" + time.Now().Format(time.RFC3339Nano) }
	tooEarly, a, b := now(), s.host(), s.host()
	a.insert("a").once(0, "")
	first := now()
	b.once(0, "promoted")
	b.insert("mistake").once(0, "")
	second := now()
	a.run(1, "choose a later time", "restore", s.url, a.db+"2", tooEarly)

	c := s.restored(first)
	c.has("a ")
	c.once(4, "superseded")
	c.once(0, "", "--force")
	s.restored(second).has("a mistake ")
	c.replicate("--retention", "1s")
	s.await("the deletion of old epochs", func() bool { return c.status().Epochs == 1 })
	a.once(4, "superseded")
	s.restored().has("a ")
}
