package sqlite

import (
	"slices"
	"testing"

	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// The hosts of 1.1 stream commits without checksums. They upgrade one at a time, and hand over by a clean stop.
func TestUpgradeToVerifiedCommits(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	program := released.V1_1.Build(t, t.TempDir())
	for name, test := range map[string]func(f *fleet, a, b *host){
		"standby first":   upgradeAsSoonAsListed,
		"patiently":       upgradeStandbyFirst,
		"primary first":   upgradePrimaryFirst,
		"crashed primary": releasedPrimaryCrashes,
	} {
		for layout, files := range layouts {
			t.Run(name+"/"+layout, func(t *testing.T) {
				f := onS3(t, s3test.Start).fleet(files...).loaded("NORMAL")
				f.program = program
				a, b := f.startReleasedPair()
				test(f, a, b)
			})
		}
	}
}

// startReleasedPair starts two hosts of f.program. Their own status calls them ready, and today's does not.
func (f *fleet) startReleasedPair() (primary, standby *host) {
	f.Helper()
	primary = f.launch(f.add().ballast(2)).healthy()
	standby = f.launch(f.add()).healthy()
	f.await("a standby that its release calls ready", func() bool { return standby.status().FailoverReady })
	f.awaitOldRelease()
	return primary, standby
}

// awaitOldRelease waits until status names an old release, and requires that failover is not ready.
func (f *fleet) awaitOldRelease() {
	f.Helper()
	observer := f.host()
	observer.awaitStatus("holdfast 1.1 or earlier")
	observer.run(3, "Failover: not ready", "status", f.url)
}

// upgradeAsSoonAsListed takes the manual's steps: it waits only until status lists the upgraded standby.
func upgradeAsSoonAsListed(f *fleet, a, b *host) {
	observer := f.host()
	listsStandby := func() bool {
		s := observer.status()
		if s.FailoverReady {
			f.Fatalf("failover is ready beside a primary of 1.1: %+v", s)
		}
		return slices.ContainsFunc(s.Hosts, func(h replica.Host) bool { return h.Role == replica.RoleStandby })
	}
	b.stop()
	f.await("a status without the stopped standby", func() bool { return !listsStandby() })
	b.program = ""
	f.launch(b)
	f.await("the upgraded standby in status", listsStandby)

	a.stop()
	f.losesNothing(a)
	b.logged("lossless=true")
	observer.run(3, "Failover: not ready", "status", f.url)

	a.program = ""
	f.launch(a)
	f.ready()
	f.dieInSilence(b)
	f.losesNothing(b)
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
	f.awaitOldRelease()
	f.upgrade(a)
	f.ready()
	f.dieInSilence(b)
	f.losesNothing(b)
}

func upgradePrimaryFirst(f *fleet, a, b *host) {
	f.upgrade(a)
	f.awaitOldRelease()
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
