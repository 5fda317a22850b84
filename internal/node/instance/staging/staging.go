package staging

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"

	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/disklayout"
	"github.com/holdfast-db/holdfast/internal/node/instance/fileops"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgconf"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// Area is the directories beside the data directory in which its replacement is built.
type Area struct {
	*pgenv.Env
	config *pgconf.Config
	data   *datadir.Directory

	Mu sync.Mutex // held during a clone or cleanup
}

// New does no I/O.
func New(en *pgenv.Env, config *pgconf.Config, data *datadir.Directory) *Area {
	return &Area{Env: en, config: config, data: data}
}

// HasLeftovers reports whether an interrupted clone has left a directory.
func (sa *Area) HasLeftovers() bool {
	return fileops.Exists(sa.NewDir()) || fileops.Exists(sa.OldDir())
}

// NewDir is where a clone is built: beside the data directory, so that a rename installs it.
// Its contents may be removed at any time.
func (sa *Area) NewDir() string { return sa.DataDir + newSuffix }

func (sa *Area) OldDir() string { return sa.DataDir + oldSuffix }

const (
	newSuffix = ".holdfast-new"
	oldSuffix = ".holdfast-old"
)

// TablespaceSuffix marks a tablespace beside the data directory, where it goes if it has no
// location on this host.
const TablespaceSuffix = ".holdfast-tablespace-"

// TablespacePrefix starts the path of every tablespace that the agent places.
func (sa *Area) TablespacePrefix() string { return sa.DataDir + TablespaceSuffix }

// TablespaceVersion starts the name of the directory that this major version has in a tablespace.
func (sa *Area) TablespaceVersion() string { return fmt.Sprintf("PG_%d_", sa.Major) }

// SettleLayout moves an installed clone's WAL and tablespaces out of their stages.
func (sa *Area) SettleLayout() error {
	return sa.User.As(func() error { return disklayout.Settle(sa.DataDir, sa.TablespaceVersion()) })
}

// FinishInstall completes the installation of a data directory that a crash interrupted.
func (sa *Area) FinishInstall() error {
	next, err := datadir.ReadIncarnation(sa.data.PendingIncarnationPath())
	if err == nil && next != 0 && !fileops.Exists(sa.DataDir) && datadir.IncarnationIn(sa.NewDir()) == next {
		err = errors.Join(os.Rename(sa.NewDir(), sa.DataDir), atomicfile.SyncDir(filepath.Dir(sa.DataDir))) // crashed between two renames
	}
	if err != nil || next == 0 || next != datadir.IncarnationIn(sa.DataDir) {
		return err
	}
	sa.Log.Info("resuming installation of the data directory")
	if err := sa.SettleLayout(); err != nil {
		return err
	}
	if err := sa.config.Write(pgconf.BlockAll); err != nil {
		return err
	}
	if err := fileops.Remove(sa.data.RewindMarkerPath()); err != nil { // it referred to the old directory
		return err
	}
	return sa.data.SaveIncarnation(sa.DataDir, next)
}
