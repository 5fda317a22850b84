package replicator

import (
	"cmp"
	"errors"
	"slices"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// ErrUnmarked means that another program's transaction kept a stop from marking the file. It says nothing about uploads.
var ErrUnmarked = errors.New("the end is not marked")

// pin keeps SQLite from reusing a WAL while Litestream does not have the database open, because Litestream
// does not notice every reuse. It also makes the commits to the marker, each of which ends a pin. It is safe for concurrent use.
type pin struct {
	db   *dbfile.DB
	file *localfile.File

	mu routine.Lock // hold keeps it while Litestream closes
	// at is Litestream's last local TXID when the WAL was pinned. It is 0 without a pin.
	at uint64
	// uploaded is the end of the last upload before the pin, if that is known.
	uploaded dbfile.WALPosition
}

func newPin(db *dbfile.DB, file *localfile.File) pin {
	return pin{db: db, file: file, mu: routine.NewLock()}
}

// hold reports whether Litestream can resume a stream that it has uploaded up to txid, and then pins the WAL.
// meanwhile runs under the pin, and may close a Litestream that still holds its own lock.
func (p *pin) hold(id *replica.Epoch, txid uint64, meanwhile func()) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	var last uint64
	var end dbfile.WALPosition
	continuous := func() bool {
		staged := p.file.Dir.LastStaged(id.Number)
		last, end = uint64(staged.MaxTXID), dbfile.PositionOf(staged)
		wal, err := p.db.WAL()
		return err == nil && last >= txid && wal.Includes(end) && !p.file.WasOverwritten()
	}
	pinned := p.holdStamped(id, txid)
	if !pinned && continuous() {
		pinned = p.db.Retain(id.Database, id.Number) == nil
	}
	meanwhile()
	pinned = pinned && continuous()
	hasBacklog := fileops.MayExist(p.file.Dir.StagedFile(id.Number, txid+1))
	switch {
	case pinned && last == txid:
		p.at, p.uploaded = last, end
	case pinned && hasBacklog:
		p.at = last
	default:
		p.at = 0
		p.db.Unpin()
		return false
	}
	return true
}

// holdStamped lets Litestream continue in a new WAL, if the file is as a clean stop left it after the upload of txid.
// The caller holds p.mu.
func (p *pin) holdStamped(id *replica.Epoch, txid uint64) bool {
	r, intact := p.file.LoadStamp()
	staged := p.file.Dir.LastStaged(id.Number)
	last := uint64(staged.MaxTXID)
	stoppedThere := r.WAL.Frames > 0 && r.WAL == dbfile.PositionOf(staged)
	if !stoppedThere || last < txid {
		return false
	}
	if !intact {
		p.file.Log.Info("uploading a snapshot", "reason", "the file was changed or touched while holdfast was stopped")
		return false
	}
	if p.db.Retain(id.Database, id.Number) != nil {
		return false
	}
	_, err := p.stageStamped(id, r.File, nil, last+1)
	return err == nil
}

// stageStamped writes the local file from which Litestream continues at the start of a stamped file's WAL, which must be pinned.
func (p *pin) stageStamped(id *replica.Epoch, stamp dbfile.Stamp, changed []uint32, txid uint64) ([]byte, error) {
	increment, err := p.db.FirstIncrement(stamp, changed, txid)
	if err != nil {
		return nil, err
	}
	return increment, p.file.Dir.Stage(id.Number, txid, increment)
}

// holdAfter gives Litestream the increment after a promoted file's base as its last local file, and pins the WAL.
func (p *pin) holdAfter(id *replica.Epoch, b *localfile.Base) (increment []byte, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err = p.db.Pin(); err == nil {
		increment, err = p.stageStamped(id, b.Stamp, b.Changed, b.TXID+1)
	}
	if err != nil {
		p.db.Unpin()
		p.file.Dir.RemoveStaging()
		return nil, err
	}
	p.at = b.TXID + 1
	return increment, nil
}

// release ends the pin once Litestream has read the WAL.
func (p *pin) release(id *replica.Epoch) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.at > 0 && uint64(p.file.Dir.LastStaged(id.Number).MaxTXID) > p.at {
		p.at = 0
		p.db.Unpin()
	}
}

// markStart readies the file and the state directory for an empty stream.
func (p *pin) markStart(id *replica.Epoch) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if err := p.db.Mark(id.Database, id.Number); err != nil {
		return err
	}
	p.at = 0
	p.file.Dir.RemoveStaging()
	return nil
}

// markEnd raises the file's revision: only a file with that revision is known to be complete.
func (p *pin) markEnd(id *replica.Epoch) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	err := p.db.Mark(id.Database, id.Number)
	if errors.Is(err, dbfile.ErrLocked) {
		err = errkind.With(err, ErrUnmarked)
	}
	if p.at > 0 { // also after a mark that has failed
		pinErr := p.db.Pin()
		err = cmp.Or(err, pinErr)
	}
	return err
}

// joinMarkErrors is errors.Join, but returns ErrUnmarked only if nothing else failed.
func joinMarkErrors(all ...error) error {
	others := slices.DeleteFunc(slices.Clone(all), func(err error) bool { return errors.Is(err, ErrUnmarked) })
	return cmp.Or(errors.Join(others...), errors.Join(all...))
}
