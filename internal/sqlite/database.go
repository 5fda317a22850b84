package sqlite

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

// database is one SQLite file with its state directory and its replica: a single
// database, a directory's catalog or one of that directory's databases. It has no role.
type database struct {
	Options
	dir     *stateDir
	replica *replica.Replica

	shown string // the path that the user gave
	home  string // the application's directory
	// room fails unless the disk has size bytes free, or its host can free them.
	room func(ctx context.Context, size int64, purpose string) error
	// strayWrite tells that another program has changed a standby's file, which is kept at path.
	strayWrite func(path string)
	orphans    *orphans
}

// setAside renames whatever exists of the database and its journals to DB.label.
// SQLite would apply a leftover journal to the next file at the path.
func (d *database) setAside(label string) error {
	fenced, err := dbfile.Fence(d.Path) // open connections would go on with the renamed file
	if fenced {
		d.Log.Warn("another program has the old file open, and gets errors until it reconnects", "path", d.Path)
		if err := os.Remove(d.Path + "-shm"); err != nil { // new ones may read the kept file
			return err
		}
	} else if err != nil {
		d.Log.Warn("another program has the old file open, and must reconnect: its writes reach only that file", "path", d.Path, "error", err)
	}
	log := d.Log.Warn
	if label == replicatedLabel {
		log = d.Log.Info
	}
	for _, suffix := range journalSuffixes {
		if from, to := d.Path+suffix, d.Path+"."+label+suffix; exists(from) {
			move := renameNew
			if suffix == "" && err == nil { // a connection that could not be fenced still commits to this file
				move = d.moveFile
			}
			if err := move(from, to); err != nil {
				return err
			}
			log("kept old file", "path", to)
		}
	}
	return nil
}

// moveFile renames the main file. If a program has that open, the program keeps a blocked original, and the new name gets a copy.
func (d *database) moveFile(from, to string) error {
	link := d.orphans.add(from)
	if link == "" {
		return renameNew(from, to)
	}
	if err := d.orphans.copyTo(link, to); err != nil {
		d.Log.Warn("cannot copy the old file, so it is locked until every program has closed it", "path", to, "error", err)
		return renameNew(from, to)
	}
	return os.Remove(from)
}

// discard deletes a file that has no commits of its own.
func (d *database) discard() error {
	d.orphans.add(d.Path)
	return removeDatabase(d.Path)
}

// requireEqual compares the file with a restore of p.
func (d *database) requireEqual(ctx context.Context, p replica.Point) error {
	different := refuse("%s differs from the replica in %s and may be a stale copy or another database: move it away to restore the replica, or give --force to make it the newest state",
		d.shown, d.replica.URL())
	if p.TXID == 0 {
		return different
	}
	return d.withRestored(ctx, p, func(file string) error {
		want, err := dbfile.Checksum(file)
		if err != nil {
			return err
		}
		if got, err := dbfile.Checksum(d.Path); err != nil || got == want {
			return err
		}
		return different
	})
}

// withRestored restores p to a temporary file, checks it and passes it to use.
func (d *database) withRestored(ctx context.Context, p replica.Point, use func(file string) error) error {
	dir := d.dir.path("restore")
	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }()
	if err := d.room(ctx, databaseSize(p), "the restore"); err != nil {
		return err
	}
	d.Log.Info("restoring", "epoch", p.Epoch, "txid", p.TXID, "bytes", databaseSize(p))
	file, err := os.Create(filepath.Join(dir, "db"))
	if err != nil {
		return err
	}
	defer file.Close()
	err = d.replica.Restore(ctx, p.Position, dbfile.NewImage(file), func(err error) {
		d.Log.Warn("restoring from other files", "error", err)
	})
	if err != nil {
		return err
	}
	flushed := make(chan error, 1)
	go func() { flushed <- file.Sync() }()
	warnings, err := dbfile.Check(ctx, file.Name())
	if err != nil {
		err = fmt.Errorf("check epoch %d, transaction %d: %w; try an earlier --to-time, or `litestream restore` to salvage it", p.Epoch, p.TXID, err)
	}
	if err := errors.Join(err, <-flushed); err != nil {
		return err
	}
	for _, w := range warnings {
		d.Log.Warn("an index differs from what holdfast's SQLite computes, as it can between versions; rebuild it if the application's own integrity_check fails", "detail", w)
	}
	return use(file.Name())
}

// requireSpace fails unless the database's disk has size bytes free.
func (d *database) requireSpace(size int64, purpose string) error {
	if free := d.dir.free(); free < size {
		return fmt.Errorf("%w: %s needs %d kB in %s, and %d kB are free", unix.ENOSPC, purpose, size>>10, d.home, free>>10)
	}
	return nil
}

// install moves a restored file to the database's path, which must be free.
func (d *database) install(file string) error {
	if !exists(d.Path) {
		if err := d.setAside(datedLabel()); err != nil {
			return err
		}
	}
	return renameNew(file, d.Path)
}

// proof is what may show that an upload has a file's last commit.
type proof int

const (
	byWAL      proof = iota
	byContents       // also a restore, if the file has no WAL; other connections must be fenced first
)

func (d *database) stagedEnd(ctx context.Context, by proof) (replica.Position, bool) {
	end, whole := d.stagedWAL(ctx)
	if whole || by == byWAL || end.TXID == 0 {
		return end, whole
	}
	selfContained := func() bool { return fileSize(d.Path+"-wal") == 0 }
	return end, selfContained() && d.requireEqualAt(ctx, end) == nil && selfContained()
}

func (d *database) requireEqualAt(ctx context.Context, at replica.Position) error {
	p, err := d.replica.Near(ctx, at, time.Time{})
	if err != nil {
		return err
	}
	return d.requireEqual(ctx, p)
}

// stagedWAL returns Litestream's last local file, and whether that has the end of the WAL.
func (d *database) stagedWAL(ctx context.Context) (replica.Position, bool) {
	db, err := dbfile.Open(ctx, d.Path)
	if err != nil {
		return replica.Position{}, false
	}
	defer db.Close()
	marker, _ := db.Marker()
	wal, err := db.WAL()
	if seal, intact := d.loadSeal(); intact && err == nil && wal.Frames == 0 {
		wal = seal.WAL
	}
	staged := d.lastStaged(marker.Epoch)
	return replica.Position{Epoch: marker.Epoch, TXID: uint64(staged.MaxTXID)}, staged.MaxTXID > 0 && dbfile.PositionOf(staged).Includes(wal)
}
