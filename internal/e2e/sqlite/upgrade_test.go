package sqlite

import (
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestUpgradeToTheSeal(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	program := buildRelease(t, lastWithoutSeal)
	for name, test := range map[string]func(f *fleet, program string){
		"rolling upgrade":   rollingUpgrade,
		"rolling downgrade": rollingDowngrade,
		"fenced console":    upgradedPrimaryResumes,
	} {
		for layout, files := range map[string][]string{"file": fourFiles[:1], "directory": fourFiles[:2]} {
			t.Run(name+"/"+layout, func(t *testing.T) { test(onDirectory(t).fleet(files...), program) })
		}
	}
}

// The hosts of 1.0 give promises, and upgrade one at a time.
func TestUpgradeToTheGate(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	program := buildRelease(t, released.Sixth)
	for name, test := range map[string]func(f *fleet, a, b *host){
		"standby first":   upgradeStandbyFirst,
		"primary first":   upgradePrimaryFirst,
		"crashed primary": releasedPrimaryCrashes,
	} {
		for layout, files := range layouts {
			t.Run(name+"/"+layout, func(t *testing.T) {
				f := onS3(t, s3test.Start).fleet(files...).loaded("NORMAL")
				f.program, f.withToken = program, true
				hosts := f.startLarge(2, 2)
				test(f, hosts[0], hosts[1])
			})
		}
	}
}

// upgrade restarts a host with today's holdfast, and waits until it follows the other.
func (f *fleet) upgrade(h *host) {
	f.Helper()
	h.stop()
	f.primary(h)
	h.program = ""
	f.launch(h).healthy()
	f.replicated()
}

func upgradeStandbyFirst(f *fleet, a, b *host) {
	f.upgrade(b)
	f.host().awaitStatus("holdfast 1.0 or earlier")
	f.upgrade(a)
	f.ready()
	f.dieInSilence(b)
	f.losesNothing(b)
}

func upgradePrimaryFirst(f *fleet, a, b *host) {
	f.upgrade(a)
	f.upgrade(b)
	f.ready()
	f.dieInSilence(a)
	f.losesNothing(a)
}

// Its commits waited for no standby, so only its own file has them all.
func releasedPrimaryCrashes(f *fleet, a, b *host) {
	f.upgrade(b)
	a.refuseUploads()
	f.commitsMore(20)
	powerOn := f.powerCut(a)
	b.staysStandby(takeoverLimit).run(4, "--allow-data-loss", "promote", f.path(b))
	a.program = ""
	powerOn()
	f.losesNothing(b)
	f.ready()
}

// shellSees requires that an open connection of a host reads a new commit.
func (f *fleet) shellSees(h *host, run shell) {
	f.Helper()
	value := f.replicated().value
	h.shellAnswers(run, "SELECT value FROM t WHERE value = '"+value+"';", value)
}

// fenceConsole stops a released primary beside a console, whose queries then fail.
func fenceConsole(a *host) shell {
	console := a.idleShell()
	a.shellAnswers(console, "INSERT INTO t (value) VALUES ('before'); SELECT changes();", "1")
	a.stop()
	a.shellAnswers(console, insertStale, "unable to open database file")
	return console
}

func rollingUpgrade(f *fleet, program string) {
	f.program = program
	hosts := f.startLarge(2, 2)
	a, b := hosts[0], hosts[1]
	reader := b.idleShell()
	f.shellSees(b, reader)
	inodes := f.statFiles()

	b.stop()
	b.program = ""
	f.launch(b).healthy()
	f.replicated()
	if strings.Contains(b.output(), "restoring") {
		f.Error("the upgraded standby downloaded the database")
	}
	f.shellSees(b, reader)
	b.shellAnswers(reader, insertStale, readonlyError)
	for _, name := range f.files {
		b.beside(name).refusesWrites().hasStandbyFiles()
	}

	console := fenceConsole(a)
	f.primary(a).receives("before")
	f.commit()
	a.program = ""
	f.launch(a)
	f.ready()
	f.shellSees(b, reader)
	a.refusesWrites().shellAnswers(console, insertStale, readonlyError)
	f.shellSees(a, console)

	f.handOver(a)
	f.ready()
	f.holds(a, f.commits())
	f.requireSameFiles(inodes)
	a.keepsNothing()
	b.keepsNothing()
}

// No standby takes over from the released primary, so the upgraded host finds the fence in its own file.
func upgradedPrimaryResumes(f *fleet, program string) {
	f.program = program
	hosts := f.start(2)
	a, b := hosts[0], hosts[1]
	a.answers("/health", 200, `"failover_ready":true`)
	b.kill()
	console := fenceConsole(a)
	a.program = ""
	f.launch(a).healthy()
	f.launch(b)
	f.shellSees(a, console)
	b.receives("before")
	f.holds(a, f.commits())
}

func rollingDowngrade(f *fleet, program string) {
	hosts := f.startLarge(2, 2)
	a, b := hosts[0], hosts[1]
	reader := b.idleShell()
	f.shellSees(b, reader)
	for _, h := range []*host{b, a} {
		h.stop()
		h.run(0, "Unsealed", "unseal", f.path(h))
		h.program = program
		f.primary(h)
		f.launch(h).healthy()
		f.shellSees(b, reader)
	}
	f.ready()
	f.handOver(a)
	f.ready()
	f.holds(a, f.commits())
	f.restoredFiles().insert("own")
}
