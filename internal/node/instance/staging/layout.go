package staging

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/instance/disklayout"
	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// Placement says where a new data directory has its WAL or one tablespace.
type Placement struct {
	OID    uint32 // 0 for the WAL
	Source string // the location on the source
	Size   int64  // in bytes; negative if the source does not tell
	Dir    string // the stage that the rebuild fills; empty for WAL inside the data directory

	location string // on this host; empty: with the data directory
}

// Layout is that of the next data directory.
type Layout struct {
	WAL         Placement
	Tablespaces []Placement

	old   disklayout.Layout
	owned []string // locations that only the old data directory uses
}

func (l *Layout) all() []Placement { return append([]Placement{l.WAL}, l.Tablespaces...) }

// NearlyFull reports whether a disk of the staging area is.
func (sa *Area) NearlyFull(l *Layout) bool {
	full := func(x Placement) bool { return diskspace.IsNearlyFull(x.Dir) }
	return slices.ContainsFunc(l.all(), full) || diskspace.IsNearlyFull(sa.NewDir())
}

// PlanLayout keeps the WAL and each of the source's tablespaces where this host has them. A
// tablespace that is new here goes to its location on the source. With resume, the stages keep the
// tablespaces of an interrupted attempt. Otherwise they are removed.
func (sa *Area) PlanLayout(tablespaces []Placement, resume bool) (*Layout, error) {
	old, current := sa.data.RecordLayout()
	l := &Layout{old: old, Tablespaces: tablespaces}
	known := old.Locations()
	if current {
		l.owned = slices.DeleteFunc(slices.Clone(known), sa.usedByAnotherServer)
	}
	round := "-" + strconv.FormatInt(time.Now().UnixNano(), 36)
	place := func(x *Placement, location string) {
		copies, err := disklayout.Copies(location, sa.tablespaceVersion())
		if err == nil {
			err = sa.User.As(func() error { return checkWritable(location) })
		}
		switch {
		case err == nil && (len(copies) == 0 || slices.Contains(l.owned, location)):
			x.location, x.Dir = location, disklayout.Stage(location, "")
		case err == nil && slices.Contains(known, location) && !sa.usedByAnotherServer(location): // a data directory that was moved away may need them
			x.location, x.Dir = location, disklayout.Stage(location, round)
			sa.Log.Warn("keeping the files of an earlier data directory beside the new one's; if you delete them, leave the directory in use",
				"location", location, "first", copies[0], "in_use", x.Dir)
		default:
			sa.Log.Warn("cannot use a location, cloning to the data disk instead", "location", location, "error", cmp.Or(err, errLocationInUse))
		}
	}
	if old.WAL != "" {
		place(&l.WAL, old.WAL)
	}
	for i := range l.Tablespaces {
		x := &l.Tablespaces[i]
		x.Dir = sa.TablespacePrefix() + strconv.FormatUint(uint64(x.OID), 10) + round
		place(x, cmp.Or(old.Tablespaces[x.OID], x.Source))
		if x.Size < 0 {
			x.Size = diskspace.TreeSize(x.location)
		}
	}
	if resume {
		sa.adoptStages(l)
		return l, nil
	}
	return l, sa.removeStages(l.all())
}

var errLocationInUse = fmt.Errorf("another data directory uses it: %w", os.ErrExist)

func checkWritable(dir string) error {
	probe, err := os.MkdirTemp(dir, filepath.Base(disklayout.Stage(dir, "-")))
	if err != nil {
		return err
	}
	return os.Remove(probe)
}

// usedByAnotherServer reports whether a Postgres on this host, other than this node's, uses dir.
func (sa *Area) usedByAnotherServer(dir string) bool {
	return slices.ContainsFunc(proc.PIDs(), func(pid int) bool {
		_, name, _ := proc.ReadStat(pid)
		return (name == "postgres" || name == "postmaster") && disklayout.UsedByProcess(pid, dir) && !sa.worksInDataDir(pid)
	})
}

func (sa *Area) worksInDataDir(pid int) bool {
	cwd, err := os.Stat(fmt.Sprintf("/proc/%d/cwd", pid))
	own, ownErr := os.Stat(sa.DataDir)
	return err == nil && ownErr == nil && os.SameFile(cwd, own)
}

// adoptStages gives the tablespaces of an interrupted attempt the names that l expects.
func (sa *Area) adoptStages(l *Layout) {
	_ = sa.removeStages([]Placement{l.WAL}) // the WAL is fetched anew
	for _, x := range l.Tablespaces {
		besideData := x.location == ""
		parent, prefix := filepath.Dir(x.Dir), fmt.Sprint(filepath.Base(sa.TablespacePrefix()), x.OID, "-")
		as := func(fn func() error) error { return fn() }
		if !besideData {
			prefix, as = filepath.Base(disklayout.Stage(x.location, "")), sa.User.As
		}
		entries, _ := os.ReadDir(parent)
		for _, e := range entries {
			old := filepath.Join(parent, e.Name())
			if !strings.HasPrefix(e.Name(), prefix) || fileops.Exists(x.Dir) {
				continue
			}
			if besideData && !sa.isUnusedTablespace(old) { // a data directory that was set aside or moved links to it
				continue
			}
			_ = as(func() error { return os.Rename(old, x.Dir) }) // otherwise it is fetched again
		}
	}
}

// Measure returns what each disk has and needs, for databases of size bytes and walBytes of WAL.
func (sa *Area) Measure(l *Layout, size, walBytes int64) ([]change.DiskSpace, error) {
	byDevice := map[uint64]*change.DiskSpace{}
	diskOf := func(path string) *change.DiskSpace {
		path = cmp.Or(path, filepath.Dir(sa.DataDir))
		var st syscall.Stat_t
		_ = syscall.Stat(path, &st)
		byDevice[st.Dev] = cmp.Or(byDevice[st.Dev], &change.DiskSpace{Path: path})
		return byDevice[st.Dev]
	}
	dataDisk := diskOf("")
	dataDisk.Needed = size - diskspace.TreeSize(sa.NewDir()) // a clone may be resumed
	dataDisk.Old = diskspace.TreeSize(sa.DataDir)
	diskOf(l.WAL.location).Needed += walBytes
	for _, x := range l.Tablespaces {
		dataDisk.Needed -= x.Size
		diskOf(x.location).Needed += x.Size - diskspace.TreeSize(x.Dir)
	}
	for _, location := range l.owned {
		copies, _ := disklayout.Copies(location, sa.tablespaceVersion())
		for _, path := range copies {
			diskOf(location).Old += diskspace.TreeSize(path)
		}
	}
	var disks []change.DiskSpace
	for _, d := range byDevice {
		var err error
		if d.Free, err = diskspace.FreeFor(d.Path); err != nil {
			return nil, err
		}
		disks = append(disks, *d)
	}
	return disks, nil
}

// MakeStages creates the directories that a rebuild fills, apart from the data directory.
func (sa *Area) MakeStages(l *Layout) (err error) {
	for _, x := range l.all() {
		if x.location != "" {
			err = sa.User.As(func() error { return pgenv.MakeDirNoFollow(x.Dir, 0o700, pgenv.User{}) })
		} else if x.Dir != "" {
			err = sa.MakeDir(x.Dir, 0o700)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// CopyLinks gives dir the symbolic links that users have put into the old data directory.
func (sa *Area) CopyLinks(l *Layout, dir string) error {
	return sa.User.As(func() error { return l.old.CopyLinks(dir) })
}
