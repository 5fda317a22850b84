package staging

import (
	"errors"
	"os"
	"slices"
	"strings"
	"syscall"

	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/instance/datadir"
	"github.com/holdfast-db/holdfast/internal/node/instance/dircheck"
	"github.com/holdfast-db/holdfast/internal/node/instance/disklayout"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// CleanUp removes what an earlier agent process has left, if that is safe. It does nothing during a rebuild.
func (sa *Area) CleanUp() {
	if !sa.mu.TryLock() {
		return
	}
	defer sa.mu.Unlock()
	if left, _ := sa.leftovers(); !slices.Equal(change.ResumeRebuild(left), []change.Step{change.ClearStaging}) {
		return
	}
	if err := sa.removeDirectories(); err != nil {
		sa.Log.Warn("cannot remove leftovers of an earlier clone", "error", err)
	}
}

// Clear removes what earlier attempts have left. PlanLayout removes their stages.
func (sa *Area) Clear() error {
	if err := sa.removeDirectories(); err != nil {
		return err
	}
	if err := sa.removeUnusedTablespaces(); err != nil {
		sa.Log.Warn("cannot remove unused tablespace copies", "error", err)
	}
	return nil
}

// Resume is Clear for an attempt that starts from the files in NewDir.
func (sa *Area) Resume() error {
	sa.killOrphanedBackups()
	if err := fileops.Remove(sa.data.PendingIncarnationPath()); err != nil {
		return err
	}
	return sa.removeDirectory(sa.oldDir())
}

// Discard removes all that an attempt has written.
func (sa *Area) Discard(l *Layout) error {
	if err := sa.removeDirectories(); err != nil {
		return err
	}
	if err := sa.removeStages(l.all()); err != nil {
		return err
	}
	return sa.removeUnusedTablespaces()
}

// RemoveOld removes the directory that was replaced. A failure costs only disk space.
func (sa *Area) RemoveOld(l *Layout) {
	for _, dir := range []string{sa.NewDir(), sa.oldDir()} {
		if err := sa.removeDirectory(dir); err != nil {
			sa.Log.Warn("cannot remove old data directory", "error", err)
		}
	}
	copiesErr := sa.removeOldCopies(l, l.all())
	if err := errors.Join(copiesErr, sa.removeUnusedTablespaces()); err != nil {
		sa.Log.Warn("cannot remove old tablespaces", "error", err)
	}
}

// DiscardLinked removes an unfinished attempt to link. Its stages go with the next PlanLayout.
func (sa *Area) DiscardLinked() error {
	if !fileops.Exists(sa.LinkedDir()) {
		return nil
	}
	if err := StopServersIn(sa.LinkedDir()); err != nil {
		return err
	}
	return os.RemoveAll(sa.LinkedDir())
}

func (sa *Area) removeDirectories() error {
	sa.killOrphanedBackups()
	if err := sa.DiscardLinked(); err != nil {
		return err
	}
	if err := sa.removeDirectory(sa.NewDir()); err != nil {
		return err
	}
	return sa.removeDirectory(sa.oldDir())
}

// killOrphanedBackups kills pg_basebackup's WAL streamer, which outlives a killed agent.
func (sa *Area) killOrphanedBackups() {
	for _, pid := range proc.PIDs() {
		if p, name, ok := proc.ReadStat(pid); ok && name == "pg_basebackup" && strings.Contains(proc.Title(pid)+" ", " "+sa.NewDir()+" ") {
			_ = proc.Signal(p, syscall.SIGKILL)
		}
	}
}

// removeDirectory deletes a former data directory. Each major version has its own part of a
// tablespace, which no clone of another replaces.
func (sa *Area) removeDirectory(dir string) error {
	if major := datadir.MajorIn(dir); major != sa.Major {
		if err := sa.removeTablespaceCopies(dir, major); err != nil {
			return err
		}
	}
	return os.RemoveAll(dir)
}

func (sa *Area) removeStages(of []Placement) error {
	return sa.User.As(func() error {
		for _, x := range of {
			if x.location == "" {
				continue
			}
			if err := disklayout.RemoveStages(sa.DataDir, x.location); err != nil {
				return err
			}
		}
		return nil
	})
}

// removeOldCopies removes the old data directory's files from the locations that keep does not use.
func (sa *Area) removeOldCopies(l *Layout, keep []Placement) error {
	return sa.User.As(func() error {
		for _, location := range l.owned {
			if slices.ContainsFunc(keep, func(x Placement) bool { return x.location == location }) {
				continue
			}
			if err := disklayout.RemoveCopies(location, sa.tablespaceVersion()); err != nil {
				return err
			}
		}
		return nil
	})
}

// removeUnusedTablespaces removes cloned tablespaces that no data directory references.
func (sa *Area) removeUnusedTablespaces() error {
	unused, err := dircheck.UnusedTablespaces(sa.DataDir, sa.TablespacePrefix())
	for _, dir := range unused {
		err = errors.Join(err, os.RemoveAll(dir))
	}
	return err
}

func (sa *Area) isUnusedTablespace(dir string) bool {
	unused, _ := dircheck.UnusedTablespaces(sa.DataDir, sa.TablespacePrefix())
	return slices.Contains(unused, dir)
}
