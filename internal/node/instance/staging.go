package instance

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"

	"github.com/holdfast-db/holdfast/internal/node/instance/disklayout"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// stagingArea is the directories beside the data directory in which its replacement is built.
type stagingArea struct {
	*env
	config *pgConfig
	data   *dataDirectory

	mu sync.Mutex // held during a clone or cleanup
}

// newStagingArea does no I/O.
func newStagingArea(en *env, config *pgConfig, data *dataDirectory) *stagingArea {
	return &stagingArea{env: en, config: config, data: data}
}

// hasLeftovers reports whether an interrupted clone has left a directory.
func (sa *stagingArea) hasLeftovers() bool { return exists(sa.newDir()) || exists(sa.oldDir()) }

// newDir is where a clone is built: beside the data directory, so that a rename installs it.
// Its contents may be removed at any time.
func (sa *stagingArea) newDir() string { return sa.cfg.DataDir + newSuffix }

func (sa *stagingArea) oldDir() string { return sa.cfg.DataDir + oldSuffix }

const (
	newSuffix = ".holdfast-new"
	oldSuffix = ".holdfast-old"
)

// tablespaceSuffix marks a tablespace beside the data directory, where it goes if it has no
// location on this host.
const tablespaceSuffix = ".holdfast-tablespace-"

// TablespacePrefix starts the path of every tablespace that the agent places.
func (sa *stagingArea) TablespacePrefix() string { return sa.cfg.DataDir + tablespaceSuffix }

// tablespaceVersion starts the name of the directory that this major version has in a tablespace.
func (sa *stagingArea) tablespaceVersion() string { return fmt.Sprintf("PG_%d_", sa.major) }

// settleLayout moves an installed clone's WAL and tablespaces out of their stages.
func (sa *stagingArea) settleLayout() error {
	return sa.user.as(func() error { return disklayout.Settle(sa.cfg.DataDir, sa.tablespaceVersion()) })
}

// finishInstall completes the installation of a data directory that a crash interrupted.
func (sa *stagingArea) finishInstall() error {
	next, err := readIncarnation(sa.data.pendingIncarnationPath())
	if err == nil && next != 0 && !exists(sa.cfg.DataDir) && directoryIncarnation(sa.newDir()) == next {
		err = errors.Join(os.Rename(sa.newDir(), sa.cfg.DataDir), atomicfile.SyncDir(filepath.Dir(sa.cfg.DataDir))) // crashed between two renames
	}
	if err != nil || next == 0 || next != directoryIncarnation(sa.cfg.DataDir) {
		return err
	}
	sa.log.Info("resuming installation of the data directory")
	if err := sa.settleLayout(); err != nil {
		return err
	}
	if err := sa.config.write(ssnBlockAll); err != nil {
		return err
	}
	if err := remove(sa.data.rewindMarkerPath()); err != nil { // it referred to the old directory
		return err
	}
	return sa.data.saveIncarnation(sa.cfg.DataDir, next)
}
