// Package sqlite holds the SQLite setups. The writer runs on the host that loses power.
package sqlite

import (
	"time"

	sqlitedriver "github.com/holdfast-db/holdfast/internal/lab/driver/sqlite"
	"github.com/holdfast-db/holdfast/internal/lab/place"
	"github.com/holdfast-db/holdfast/internal/lab/setup"
)

const engineCaveat = "The SQLite writer uses modernc.org/sqlite, a Go translation that needs more CPU time than the C library."

// Kinds returns SQLite alone, with Litestream, and with `holdfast sqlite`.
func Kinds() []setup.Kind {
	return []setup.Kind{
		singleKind("sqlite-full", "one SQLite database in WAL mode with synchronous=FULL", sqlitedriver.Full),
		singleKind("sqlite-normal", "sqlite-full with synchronous=NORMAL, which does not flush commits", sqlitedriver.Normal),
		replicatedKind("sqlite-litestream", "sqlite-full with Litestream; restored on a spare host after a power cut", time.Second,
			func() setup.System { return newReplicated(newLitestream, false) }),
		replicatedKind("sqlite-litestream-normal", "sqlite-litestream with synchronous=NORMAL", time.Second, func() setup.System {
			r := newReplicated(newLitestream, false)
			r.synchronous = sqlitedriver.Normal
			return r
		}),
		replicatedKind("sqlite-litestream-follow", "sqlite-litestream with a standby (restore -f), promoted by a script", time.Second,
			func() setup.System { return withStandby{newReplicated(newLitestream, true)} }),
		replicatedKind("holdfast-sqlite", "sqlite-full with `holdfast sqlite replicate`, `follow` and `promote`", 250*time.Millisecond,
			func() setup.System { return withStandby{newReplicated(newHoldfast, true)} }),
		automaticKind(),
		syncKind(),
		gatedKind("holdfast-sqlite-standby", "sqlite-full as the application of `holdfast sqlite run`; each commit waits for the standby", sqlitedriver.Full),
		gatedKind("holdfast-sqlite-standby-normal", "holdfast-sqlite-standby with synchronous=NORMAL", sqlitedriver.Normal),
	}
}

// OnVolume returns sqlite-full on a volume that moves to a second host after a power cut.
func OnVolume(name, about string, volume place.VolumeKind) setup.Kind {
	k := singleKind(name, about, sqlitedriver.Full)
	k.Diskless, k.Volume, k.Faults = 1, volume, []setup.Fault{setup.HostPower}
	k.New = func() setup.System { return &onVolume{} }
	return k
}

func singleKind(name, about, synchronous string) setup.Kind {
	return setup.Kind{
		Name: name, About: about, Engine: setup.SQLite, Hosts: 1, Caveats: []string{engineCaveat},
		Faults: []setup.Fault{setup.HostPower, setup.HostLost, setup.DiskFull, setup.DiskHang},
		New:    func() setup.System { return &single{File{Synchronous: synchronous}} },
	}
}

func replicatedKind(name, about string, interval time.Duration, system func() setup.System) setup.Kind {
	return setup.Kind{
		Name: name, About: about, Engine: setup.SQLite, Hosts: 1, Bucket: true, ArchiveInterval: interval,
		Caveats:  []string{engineCaveat, "The bucket is on the database's own network. One in another location adds its round trip to each upload and download."},
		Programs: []setup.Program{litestreamProgram},
		Faults:   []setup.Fault{setup.HostPower, setup.HostLost, setup.SiteLost, setup.BucketOutage},
		New:      system, NewArchiving: system,
	}
}
