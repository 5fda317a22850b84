package sqlite

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// eachSeed runs a long test with n seeds.
func eachSeed(t *testing.T, n uint64, test func(t *testing.T, seed uint64)) {
	testenv.SkipUnlessLong(t)
	first := testenv.FirstSeed(t, 1)
	for seed := first; seed < first+n; seed++ {
		t.Run(fmt.Sprint("seed-", seed), func(t *testing.T) { test(t, seed) })
	}
}

// TestHistories draws events. No two applications may write, no host may need a person, what a
// standby has received must stay, and whenever status says ready, a standby must take over.
// A commit of the application or of exec must be in the database, unless a user had destroyed its file and plain
// Litestream loses it too. A commit of any other process may also be in a kept file after a fault.
// In a directory, the application also writes large files, open files and lock files, and checks them at each start.
func TestHistories(t *testing.T) {
	eachSeed(t, 4, func(t *testing.T, seed uint64) {
		random, names := rand.New(rand.NewPCG(seed, 45)), slices.Sorted(maps.Keys(events))
		f := onS3(t, s3test.Start).fleet(fourFiles[:1+seed%2]...).withIndex()
		f.store.Change(func(b *s3test.Behaviour) { b.Draw(random) })
		f.diskMB, f.withToken = 64, seed/2%2 == 1
		f.startLarge(2+random.IntN(2), min(int(seed%3), 1)*2) // large enough for a base, or not
		y := f.withForeignWriters().withControl()
		for _, i := range random.Perm(len(names))[:6] {
			y.suffer(names[i], random.IntN(2) == 0, time.Duration(random.IntN(6000))*time.Millisecond)
			y.useIdleConnection(f.hosts[random.IntN(len(f.hosts))])
		}
		y.finish()
	})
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

// TestEventsThatEndangerCommits applies the oracle and the control to each such event on the primary, which few seeds draw.
func TestEventsThatEndangerCommits(t *testing.T) {
	testenv.SkipUnlessLong(t)
	for _, name := range slices.Sorted(maps.Keys(eventFates)) {
		for layout, files := range layouts {
			t.Run(name+"/"+layout, func(t *testing.T) {
				f := onS3(t, s3test.Start).fleet(files...).withIndex()
				f.diskMB = 64
				f.start(2)
				y := f.withForeignWriters().withControl()
				y.suffer(name, true, 2*time.Second)
				y.requireNoLoss(y.end())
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

// suffer runs one event, cuts the primary's power after a delay if status then says ready, and applies the oracle.
func (y *history) suffer(event string, onPrimary bool, delay time.Duration) {
	from := time.Now()
	y.commit() // this one may have begun earlier
	safe, hosts := y.replicated(), y.primaryFirst()
	victim := hosts[0]
	if !onPrimary {
		victim = hosts[1]
	}
	undoControl := nothing
	if onPrimary && y.control != nil {
		undoControl = y.control.suffer(event)
	}
	struck := time.Now()
	undo := events[event](y.fleet, victim)
	time.Sleep(delay)
	s := y.host().status()
	y.Logf("%s at %s (primary: %t); ready after %s: %t %s", event, victim.address, onPrimary, delay, s.FailoverReady, s.FailoverReason)
	powerOn, cut := nothing, slices.IndexFunc(y.hosts, (*host).isPrimary)
	cutsPower := s.FailoverReady && cut >= 0
	if cutsPower {
		powerOn = y.powerCut(y.hosts[cut])                                  // its foreign writers go on, as they do if only holdfast dies
		if event == "bucket cut" && !onPrimary && isVouchedFor(s, struck) { // TestSteadyStandbyLosesTheBucket bounds that time
			undo()
		}
		y.primary(y.hosts[cut])
		y.commit()
	}
	undo()
	powerOn()
	y.recovered(safe)
	undoControl()

	if eventFates[event] == destroyed {
		y.allowDestruction(event, victim, from, struck)
	}
	if eventFates[event] != inDatabase {
		y.allowances = append(y.allowances, allowance{fate: inKeptFile, from: from, until: time.Now()})
	}
	if cutsPower {
		y.allowances = append(y.allowances, allowance{fate: inKeptFile, host: y.hosts[cut].address, from: from, until: time.Now()})
	}
	y.audit()
	y.requireSameFiles(y.inodes)
}

// isVouchedFor reports whether a standby is ready without a report since a time, as only that of a steady primary may be.
func isVouchedFor(s replica.Status, since time.Time) bool {
	return slices.ContainsFunc(s.Hosts, func(h replica.Host) bool { return h.Ready && h.Reported.Before(since) })
}

// allowDestruction excuses the victim's commits to what an event has destroyed. Its writers may
// still have the destroyed file open, so they start again. The standby has each gated commit from before struck.
func (y *history) allowDestruction(event string, victim *host, from, struck time.Time) {
	y.restartWriters(victim)
	lost := allowance{fate: destroyed, host: victim.address, file: y.files[0], from: from, gatedFrom: struck, until: time.Now()}
	if event == "rm of the directory" {
		lost.file = ""
		for a := range y.excused { // the directory also had the host's kept files
			if a.Host == victim.address {
				y.excused[a] = destroyed
			}
		}
	}
	y.allowances = append(y.allowances, lost)
	for path, info := range y.statFiles() {
		if strings.HasPrefix(path, victim.beside("").db) {
			y.inodes[path] = info
		}
	}
}
