package rebuild

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/holdfast-db/holdfast/internal/node/instance/disklayout"
	"github.com/holdfast-db/holdfast/internal/node/instance/diskspace"
	"github.com/holdfast-db/holdfast/internal/node/instance/pgenv"
	"github.com/holdfast-db/holdfast/internal/node/instance/proc"
	"github.com/holdfast-db/holdfast/internal/node/instance/staging"
)

// placement says where a clone puts its WAL or one tablespace.
type placement struct {
	oid      uint32 // 0 for the WAL
	source   string // the location on the upstream
	size     int64
	location string // on this host; empty: with the data directory
	dir      string // what the clone fills
}

// clonePlan is the layout of the next data directory.
type clonePlan struct {
	old    disklayout.Layout
	owned  []string // locations that only the old data directory uses
	wal    placement
	spaces []placement

	size, walBytes int64 // of the databases, and of the WAL that arrives during their copy
	tight          bool  // the old and the new copy do not both fit
}

func (p *clonePlan) all() []placement { return append([]placement{p.wal}, p.spaces...) }

// planLayout keeps the WAL and each tablespace where this host has them. A tablespace that is
// new here goes to its location on the upstream.
func (rb *Rebuilder) planLayout(ctx context.Context, c *pgx.Conn, b basis) (*clonePlan, error) {
	old, current := rb.data.RecordLayout()
	p := &clonePlan{old: old}
	known := append(slices.Collect(maps.Values(old.Tablespaces)), old.WAL)
	if current {
		p.owned = slices.DeleteFunc(slices.Clone(known), func(dir string) bool { return dir == "" || usedByAServer(dir) })
	}
	round := "-" + strconv.FormatInt(time.Now().UnixNano(), 36)
	place := func(x *placement, location string) {
		copies, err := disklayout.Copies(location, rb.staging.TablespaceVersion())
		if err == nil {
			err = rb.User.As(func() error { return checkWritable(location) })
		}
		switch {
		case err == nil && (len(copies) == 0 || slices.Contains(p.owned, location)):
			x.location, x.dir = location, disklayout.Stage(location, "")
		case err == nil && slices.Contains(known, location) && !usedByAServer(location): // a data directory that was moved away may need them
			x.location, x.dir = location, disklayout.Stage(location, round)
			rb.Log.Warn("keeping the files of an earlier data directory; delete them if it is not needed", "location", location, "first", copies[0])
		default:
			rb.Log.Warn("cannot use a location, cloning to the data disk instead", "location", location, "error", cmp.Or(err, errLocationInUse))
		}
	}
	if old.WAL != "" {
		place(&p.wal, old.WAL)
	}
	rows, _ := c.Query(ctx, "SELECT oid, pg_tablespace_location(oid) FROM pg_tablespace WHERE pg_tablespace_location(oid) LIKE '/%'")
	var x placement
	_, err := pgx.ForEachRow(rows, []any{&x.oid, &x.source}, func() error { p.spaces = append(p.spaces, x); return nil })
	for i := range p.spaces {
		x := &p.spaces[i]
		x.dir = rb.DataDir + staging.TablespaceSuffix + strconv.FormatUint(uint64(x.oid), 10) + round
		place(x, cmp.Or(old.Tablespaces[x.oid], x.source))
		if c.QueryRow(ctx, "SELECT coalesce(pg_tablespace_size($1::oid), 0)", x.oid).Scan(&x.size) != nil {
			x.size = diskspace.TreeSize(x.location)
		}
	}
	if err != nil {
		return nil, fmt.Errorf("list tablespaces: %w", err)
	}
	if b == fromLeftover {
		rb.adoptStages(p)
		return p, nil
	}
	return p, rb.removeStages(p)
}

var errLocationInUse = fmt.Errorf("another data directory uses it: %w", os.ErrExist)

func checkWritable(dir string) error {
	probe, err := os.MkdirTemp(dir, filepath.Base(disklayout.Stage(dir, "-")))
	if err != nil {
		return err
	}
	return os.Remove(probe)
}

// usedByAServer reports whether a Postgres on this host uses dir. This node's is stopped.
func usedByAServer(dir string) bool {
	return slices.ContainsFunc(proc.PIDs(), func(pid int) bool {
		_, name, _ := proc.ReadStat(pid)
		return (name == "postgres" || name == "postmaster") && disklayout.UsedByProcess(pid, dir)
	})
}

// deleteFirst reports whether the old copy must go before a clone of size bytes fits on every disk.
func (rb *Rebuilder) deleteFirst(p *clonePlan, size int64) (first bool, err error) {
	type disk struct {
		path string
		cloneSpace
	}
	disks := map[uint64]*disk{}
	diskOf := func(path string) *disk {
		path = cmp.Or(path, filepath.Dir(rb.DataDir))
		var st syscall.Stat_t
		_ = syscall.Stat(path, &st)
		disks[st.Dev] = cmp.Or(disks[st.Dev], &disk{path: path})
		return disks[st.Dev]
	}
	diskOf("").clone, diskOf("").old = size-diskspace.TreeSize(rb.staging.NewDir()), diskspace.TreeSize(rb.DataDir) // a clone may be resumed
	diskOf(p.wal.location).clone += p.walBytes
	for _, x := range p.spaces {
		diskOf("").clone -= x.size
		diskOf(x.location).clone += x.size - diskspace.TreeSize(x.dir)
	}
	for _, location := range p.owned {
		copies, _ := disklayout.Copies(location, rb.staging.TablespaceVersion())
		for _, path := range copies {
			diskOf(location).old += diskspace.TreeSize(path)
		}
	}
	expendable := rb.data.RewindInterrupted() || rb.agent.Spare != nil && rb.agent.Spare()
	for _, d := range disks {
		if d.free, err = diskspace.FreeFor(d.path); err != nil {
			return false, err
		}
		d.expendable = expendable
		needed, err := d.oldFirst()
		if err != nil {
			return false, fmt.Errorf("%s: %w", d.path, err)
		}
		first = first || needed
	}
	return first, nil
}

// makeStages creates the directories that the clone fills, apart from the data directory.
func (rb *Rebuilder) makeStages(p *clonePlan) (err error) {
	for _, x := range p.all() {
		if x.location != "" {
			err = rb.User.As(func() error { return pgenv.MakeDirNoFollow(x.dir, 0o700, pgenv.User{}) })
		} else if x.dir != "" {
			err = rb.MakeDir(x.dir, 0o700)
		}
		if err != nil {
			return err
		}
	}
	return err
}

func (rb *Rebuilder) removeStages(p *clonePlan) error {
	return rb.User.As(func() (err error) {
		for _, x := range p.all() {
			if x.location != "" {
				if err := disklayout.RemoveStages(rb.DataDir, x.location); err != nil {
					return err
				}
			}
		}
		return err
	})
}

// removeOldCopies removes the old data directory's files from the locations that keep does not use.
func (rb *Rebuilder) removeOldCopies(p *clonePlan, keep []placement) error {
	return rb.User.As(func() (err error) {
		for _, location := range p.owned {
			if !slices.ContainsFunc(keep, func(x placement) bool { return x.location == location }) {
				if err := disklayout.RemoveCopies(location, rb.staging.TablespaceVersion()); err != nil {
					return err
				}
			}
		}
		return err
	})
}

// walRate returns the bytes per second that a primary has written since its last checkpoint, or 0.
// A short time counts as a minute, so that one burst is not taken for the rule.
func walRate(ctx context.Context, c *pgx.Conn) (rate int64) {
	_ = c.QueryRow(ctx, `SELECT ((pg_current_wal_lsn() - redo_lsn) / greatest(extract(epoch FROM now() - checkpoint_time), 60))::bigint
		FROM pg_control_checkpoint()`).Scan(&rate)
	return rate
}

// walDuringCopy estimates the WAL that a node stores while it copies size bytes. The upper bound
// keeps a bulk load, which will end, from refusing a clone that fits.
func walDuringCopy(size, rate int64) int64 {
	const copyRate = 200 << 20 // bytes per second
	return max(256<<20, size/20, min(size/copyRate*rate, size/2))
}
