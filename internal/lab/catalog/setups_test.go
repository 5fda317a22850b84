package catalog

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/lab/setup"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg/backup"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg/holdfast"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg/patroni"
	"github.com/holdfast-db/holdfast/internal/lab/setup/pg/plain"
)

// TestPromisesOfFaults: what nobody has a copy of may be lost, and what comes
// back with its disk may not. Patroni is held to nothing for which its manual asks
// for the watchdog that it has not got here.
func TestPromisesOfFaults(t *testing.T) {
	const nothing, unbounded = "nothing", "unbounded"
	unwatched := []setup.Fault{setup.Freeze, setup.FreezeTakeover, setup.DiskHang, setup.Nemesis}
	faults := []setup.Fault{setup.HostPower, setup.HostLost, setup.StandbyPower, setup.AllPower, setup.Restart, setup.Freeze, setup.FreezeTakeover, setup.Partition, setup.PartitionTakeover,
		setup.PostgresKill, setup.StandbyPostgres, setup.StandbyPartition, setup.DoubleFailure, setup.DiskFull, setup.DiskHang, setup.Switchover, setup.CancelStorm, setup.Nemesis}
	may := map[string][]setup.Fault{
		"pg-single":       {setup.HostLost},
		"pg-fsync-off":    {setup.HostLost},
		"pg-commit-off":   {setup.HostLost},
		"pg-lying-disk":   {setup.HostLost},
		"patroni":         unwatched,
		"patroni-fast":    unwatched,
		"patroni-haproxy": unwatched, "patroni-fast-haproxy": unwatched,
		"patroni-quorum": unwatched, "patroni-quorum-fast": unwatched, "patroni-quorum-haproxy": unwatched,
		"pg-async": {setup.HostPower, setup.HostLost, setup.DoubleFailure, setup.CancelStorm, setup.FreezeTakeover, setup.PartitionTakeover, setup.Nemesis},
	}
	for _, k := range slices.Concat(plain.Kinds(), plain.Logical(), plain.Controls(), holdfast.Kinds(), patroni.Kinds(), backup.Kinds()) {
		for _, f := range faults {
			want := nothing
			if slices.Contains(may[k.Name], f) {
				want = unbounded
			}
			if b := k.New().Promise(f); k.Supports(f) && b.Lose != want {
				t.Errorf("%s under %s may lose %s, want %s", k.Name, f, b.Lose, want)
			}
		}
	}
}

func TestKinds(t *testing.T) {
	seen := map[string]bool{}
	for _, k := range Setups() {
		if seen[k.Name] || k.About == "" || k.Engine == "" || k.Bucket && k.NewArchiving == nil {
			t.Errorf("%s is listed twice or incomplete: %+v", k.Name, k)
		}
		seen[k.Name] = true
		if !setup.Implements[setup.Cluster](k) || !setup.Implements[setup.Ledger](k) || k.Faults == nil && !setup.Implements[setup.Operated](k) {
			t.Errorf("%s lacks an interface for its faults", k.Name)
		}
	}
	if _, err := Setup("pg-none"); err == nil {
		t.Error("found a setup that does not exist")
	}
}

func TestMissingProgramSaysWhatToInstall(t *testing.T) {
	k := setup.Kind{Programs: []setup.Program{{Name: "sh"}, {Name: "no-such-program", Package: "its-package"}}}
	if err := k.Missing(); !errors.Is(err, setup.ErrMissing) || !strings.Contains(err.Error(), "its-package") {
		t.Errorf("got %v", err)
	}
}
