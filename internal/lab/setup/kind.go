package setup

import (
	"fmt"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/place"
)

// Database engines, as reports name them.
const (
	Postgres = "Postgres"
	SQLite   = "SQLite"
)

// Kind is a setup's entry in the catalog.
type Kind struct {
	Name   string
	About  string
	Engine string
	// Unverified says what the setup was never run against; `lab list` shows it.
	Unverified string
	Caveats    []string // for the report

	Hosts    int              // with a disk
	Standbys int              // how many of Hosts, or the spare, run a live replica
	Diskless int              // further hosts that can attach the first one's volume
	Volume   place.VolumeKind // overrides the study's `volume` if set
	Bucket   bool             // always deployed with a bucket and a spare host, by NewArchiving

	Requires []place.Capability // of the place; nil means place.CanRun
	Programs []Program          // beside holdfast and PostgreSQL
	Optional bool               // if a program is missing, a study skips the setup instead of failing

	Faults []Fault // the faults that it supports; nil means all that fit its hosts
	Scans  []Scan  // the scans that Survivors performs; nil means both
	// Heals is the longest that an automatic failover should take, for estimates.
	// It is 0 for a setup that needs an operator.
	Heals   time.Duration
	Control bool // a negative control: it promises what it cannot keep and must be caught
	Lying   bool // its disk acknowledges flushes and keeps nothing

	New func() System
	// NewArchiving makes the setup as an Archiving one; nil if it cannot archive.
	NewArchiving func() System
	// ArchiveInterval is the default time between uploads.
	ArchiveInterval time.Duration
	// BackupTool marks a setup that archives whole WAL segments, at the study's archive_timeout.
	BackupTool bool
}

// Role is what a host is acquired for.
type Role string

// Host roles.
const (
	RoleDatabase Role = "database" // a primary or a standby
	RoleDiskless Role = "diskless" // attaches the database's volume after a failure
	RoleSpare    Role = "spare"    // has an empty disk to restore to
	RoleBucket   Role = "bucket"   // runs the S3 server and never loses power
)

// HasDisk reports whether the host starts with the setup's disk.
func (r Role) HasDisk() bool { return r == RoleDatabase || r == RoleSpare }

// Member is a host that a setup asks for.
type Member struct {
	Name string
	Role Role
}

// Members lists the setup's hosts, without the client host. archive asks for a bucket.
func (k Kind) Members(archive bool) []Member {
	var all []Member
	for i := range k.Hosts + k.Diskless {
		m := Member{fmt.Sprintf("h%d", i+1), RoleDatabase}
		if i >= k.Hosts {
			m.Role = RoleDiskless
		}
		all = append(all, m)
	}
	if archive || k.Bucket {
		all = append(all, Member{"spare", RoleSpare}, Member{"bucket", RoleBucket})
	}
	return all
}

// Supports reports whether the fault may be injected into the setup.
func (k Kind) Supports(f Fault) bool { return k.Faults == nil || slices.Contains(k.Faults, f) }

// FailsOverThroughBucket reports whether the bucket decides a failover, so that it needs a primary that cannot reach the bucket.
func (k Kind) FailsOverThroughBucket() bool { return k.Bucket && k.Heals > 0 }

// Reads reports whether Survivors performs the scan.
func (k Kind) Reads(s Scan) bool { return k.Scans == nil || slices.Contains(k.Scans, s) }

// Implements reports whether the kind's systems implement the interface T.
func Implements[T any](k Kind) bool {
	if k.New == nil {
		return false
	}
	_, ok := k.New().(T)
	return ok
}

// Packages returns the Debian packages of the setup's programs.
func (k Kind) Packages() []string {
	var names []string
	for _, p := range k.Programs {
		if p.Package != "" && !slices.Contains(names, p.Package) {
			names = append(names, p.Package)
		}
	}
	return names
}

// Missing names a program of the setup that this machine lacks. It is an early check
// for places whose hosts run this machine's programs; Deploy looks on the hosts.
func (k Kind) Missing() error {
	for _, p := range k.Programs {
		if err := p.CheckLocal(); err != nil {
			return fmt.Errorf("setup %s: %w", k.Name, err)
		}
	}
	return nil
}
