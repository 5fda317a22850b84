// Package staging owns the directories in which a new data directory is built, swaps one into
// place, and removes what is left. change.PlanRebuild decides when. The paths are a stored format.
package staging

import (
	"context"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/localwal"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// The staging directories are beside the data directory, so that a rename installs one. These
// suffixes follow its name.
const (
	newSuffix        = ".holdfast-new"           // a clone, seed or repair; after an exchange, the old directory
	oldSuffix        = ".holdfast-old"           // the old directory while it is deleted, or between two renames
	tablespaceSuffix = ".holdfast-tablespace-"   // a tablespace that has no location on this host
	upgradeSuffix    = ".holdfast-upgrade"       // what pg_upgrade fills
	rehearsalSuffix  = ".holdfast-upgrade-check" // a rehearsal of that
	linkedSuffix     = ".holdfast-upgrade-link"  // a standby's new version, until it has started once
	linkSetSuffix    = ".holdfast-upgrade-files" // what the primary keeps for such standbys
	restoredSuffix   = ".holdfast-rollback"      // a rollback's copy; after an exchange, the old directory
)

// Area is the staging directories of one data directory.
type Area struct {
	*pgenv.Env
	config   *pgconf.Config
	data     *datadir.Directory
	walCache *localwal.Cache

	mu sync.Mutex // held during a rebuild, a restore or a cleanup

	complete      atomic.Pointer[api.RestoredCopy]
	cancelRestore atomic.Pointer[context.CancelCauseFunc] // of a running Restore
}

// New does no I/O.
func New(en *pgenv.Env, config *pgconf.Config, data *datadir.Directory, walCache *localwal.Cache) *Area {
	return &Area{Env: en, config: config, data: data, walCache: walCache}
}

// Lock reserves the area for one rebuild.
func (sa *Area) Lock(ctx context.Context) (unlock func(), err error) {
	err = wait.Until(ctx, 20*time.Millisecond, func() bool {
		if cancel := sa.cancelRestore.Load(); cancel != nil {
			(*cancel)(errRebuilding)
		}
		return sa.mu.TryLock()
	})
	if err != nil {
		return nil, err
	}
	return sa.mu.Unlock, nil
}

// NewDir is where a clone, seed or repair is built.
func (sa *Area) NewDir() string { return sa.DataDir + newSuffix }

func (sa *Area) oldDir() string { return sa.DataDir + oldSuffix }

// UpgradeDir is the directory of the new major version that pg_upgrade fills.
func (sa *Area) UpgradeDir() string { return sa.DataDir + upgradeSuffix }

// RehearsalDir holds the two directories of a rehearsal.
func (sa *Area) RehearsalDir() string { return sa.DataDir + rehearsalSuffix }

// LinkedDir shares its tables with the data directory, so nothing may write to them.
func (sa *Area) LinkedDir() string { return sa.DataDir + linkedSuffix }

// LinkSetPath exists whenever linkset.Slot may. It is empty unless the set is complete.
func (sa *Area) LinkSetPath() string { return sa.DataDir + linkSetSuffix }

// TablespacePrefix starts the path of every tablespace that the agent places.
func (sa *Area) TablespacePrefix() string { return sa.DataDir + tablespaceSuffix }

// tablespaceVersion starts the name of the directory that this major version has in a tablespace.
func (sa *Area) tablespaceVersion() string { return fmt.Sprintf("PG_%d_", sa.Major) }

// HasUnfinished reports whether an interrupted attempt has left files in NewDir.
func (sa *Area) HasUnfinished() bool {
	entries, _ := os.ReadDir(sa.NewDir())
	return len(entries) > 0
}

// HasLeftovers reports whether an interrupted rebuild has left a directory beside dataDir.
func HasLeftovers(dataDir string) bool {
	return fileops.Exists(dataDir+newSuffix) || fileops.Exists(dataDir+oldSuffix)
}
