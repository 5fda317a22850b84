package sqlite

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/released"
	"github.com/holdfast-db/holdfast/internal/testutil/s3test"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

// The hosts of 1.0 give promises, and upgrade one at a time.
func TestUpgradeToTheGate(t *testing.T) {
	testenv.SkipUnlessLong(t)
	t.Parallel()
	program := released.V1.Build(t, t.TempDir())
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
