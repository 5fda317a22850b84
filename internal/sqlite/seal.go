package sqlite

import (
	"encoding/json"
	"os"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

const sealVersion = 1

// sealRecord is the file as its primary last saw it. Losing it costs only a snapshot, so it is not flushed.
type sealRecord struct {
	Version  int                `json:"version"`
	File     dbfile.Seal        `json:"file"`
	Stopped  bool               `json:"stopped,omitempty"`  // with every commit in the bucket
	WAL      dbfile.WALPosition `json:"wal,omitzero"`       // the end of the WAL that the stop emptied into the file
	Changed  int64              `json:"ctime_ns,omitempty"` // of the file after that stop
	EmptyWAL dbfile.Seal        `json:"empty_wal,omitzero"`
}

// loadSeal also reports whether the file is still as recorded.
func (d *database) loadSeal() (r sealRecord, intact bool) {
	data, err := os.ReadFile(d.dir.path(sealFile))
	if err != nil || json.Unmarshal(data, &r) != nil || r.Version != sealVersion {
		return sealRecord{}, false
	}
	now, err := dbfile.ReadSeal(d.Path)
	if err != nil || now != r.File {
		return r, false
	}
	if !r.Stopped || changeTime(d.Path) == r.Changed {
		return r, true
	}
	// Both a chown and a write whose mtime was put back change only the ctime. The write has used the WAL.
	wal, err := dbfile.ReadSeal(d.Path + "-wal")
	return r, err == nil && wal == r.EmptyWAL
}

// changeTime returns a file's ctime in nanoseconds, or 0.
func changeTime(path string) int64 {
	var info unix.Stat_t
	_ = unix.Stat(path, &info)
	return info.Ctim.Nano()
}

func (d *database) saveSeal(r sealRecord) {
	r.Version = sealVersion
	data, _ := json.Marshal(r)
	_ = os.WriteFile(d.dir.path(sealFile), data, 0o600)
}

// updateSeal records a checkpoint, so that a start after a crash can tell a chown from a copy.
func (p *primary) updateSeal() {
	if r, intact := p.loadSeal(); intact && !r.Stopped {
		return
	}
	file, err := dbfile.ReadSeal(p.Path)
	if _, replaced := p.db.WAL(); err == nil && replaced == nil {
		p.saveSeal(sealRecord{File: file})
	}
}

// sealFiles leaves each file of a cleanly stopped primary complete by itself, as SQLite does.
// After any other stop, the WAL is the proof that the file is newer than the replica.
func (n *node) sealFiles() {
	if !n.stoppedCleanly || n.dir.Role != rolePrimary {
		return
	}
	seal := func(d *database) error {
		file, end, err := dbfile.EmptyWAL(d.Path)
		if err != nil {
			d.Log.Info("cannot empty the checkpointed WAL", "path", d.shown, "error", err)
		}
		wal, _ := dbfile.ReadSeal(d.Path + "-wal")
		d.saveSeal(sealRecord{File: file, Stopped: true, WAL: end, Changed: changeTime(d.Path), EmptyWAL: wal})
		return nil
	}
	_ = seal(n.database)
	if n.directory == nil {
		return
	}
	for _, name := range n.directory.databases() {
		if replicated := exists(n.directory.memberState(name) + stateSuffix); replicated {
			_ = n.directory.withMember(dbfile.Entry{Name: name}, seal) // otherwise it keeps its WAL
		}
	}
}

// pinSealed lets Litestream continue in a new WAL, if the file is as a clean stop left it after the upload of txid.
// The caller holds p.pinMu.
func (p *primary) pinSealed(e *replica.Epoch, txid uint64) bool {
	r, intact := p.loadSeal()
	staged := p.lastStaged(e.Number)
	last := uint64(staged.MaxTXID)
	stoppedThere := r.WAL.Frames > 0 && r.WAL == dbfile.PositionOf(staged)
	if !stoppedThere || last < txid {
		return false
	}
	if !intact {
		p.Log.Info("uploading a snapshot", "reason", "the file was changed or touched while holdfast was stopped")
		return false
	}
	if p.db.Retain(e.Database, e.Number) != nil {
		return false
	}
	_, err := p.stageSealed(e, r.File, last+1)
	return err == nil
}
