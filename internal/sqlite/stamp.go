package sqlite

import (
	"encoding/json"
	"os"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
)

const stampVersion = 1

// stampRecord is the file as its primary last saw it. Losing it costs only a snapshot, so it is not flushed.
type stampRecord struct {
	Version  int                `json:"version"`
	File     dbfile.Stamp       `json:"file"`
	Stopped  bool               `json:"stopped,omitempty"`  // with every commit in the bucket
	WAL      dbfile.WALPosition `json:"wal,omitzero"`       // the end of the WAL that the stop emptied into the file
	Changed  int64              `json:"ctime_ns,omitempty"` // of the file after that stop
	EmptyWAL dbfile.Stamp       `json:"empty_wal,omitzero"`
}

// loadStamp also reports whether the file is still as recorded.
func (d *database) loadStamp() (r stampRecord, intact bool) {
	data, err := os.ReadFile(d.dir.path(stampFile))
	if err != nil || json.Unmarshal(data, &r) != nil || r.Version != stampVersion {
		return stampRecord{}, false
	}
	now, err := dbfile.ReadStamp(d.Path)
	if err != nil || now != r.File {
		return r, false
	}
	if !r.Stopped || changeTime(d.Path) == r.Changed {
		return r, true
	}
	// Both a chown and a write whose mtime was put back change only the ctime. The write has used the WAL.
	wal, err := dbfile.ReadStamp(d.Path + "-wal")
	return r, err == nil && wal == r.EmptyWAL
}

// changeTime returns a file's ctime in nanoseconds, or 0.
func changeTime(path string) int64 {
	var info unix.Stat_t
	_ = unix.Stat(path, &info)
	return info.Ctim.Nano()
}

func (d *database) saveStamp(r stampRecord) {
	r.Version = stampVersion
	data, _ := json.Marshal(r)
	_ = os.WriteFile(d.dir.path(stampFile), data, 0o600)
}

// updateStamp records a checkpoint, so that a start after a crash can tell a chown from a copy. db is the primary's connection.
func (d *database) updateStamp(db *dbfile.DB) {
	if r, intact := d.loadStamp(); intact && !r.Stopped {
		return
	}
	file, err := dbfile.ReadStamp(d.Path)
	if _, replaced := db.WAL(); err == nil && replaced == nil {
		d.saveStamp(stampRecord{File: file})
	}
}

// emptyWALs leaves each file of a cleanly stopped primary complete by itself, as SQLite does.
// After any other stop, the WAL is the proof that the file is newer than the replica.
func (o *fileOwner) emptyWALs() {
	empty := func(d *database) error {
		file, end, err := dbfile.EmptyWAL(d.Path)
		if err != nil {
			d.Log.Info("cannot empty the checkpointed WAL", "path", d.shown, "error", err)
		}
		wal, _ := dbfile.ReadStamp(d.Path + "-wal")
		d.saveStamp(stampRecord{File: file, Stopped: true, WAL: end, Changed: changeTime(d.Path), EmptyWAL: wal})
		return nil
	}
	_ = empty(o.database)
	for _, name := range o.directory.managed() {
		_ = o.directory.withMember(dbfile.Entry{Name: name}, empty) // otherwise it keeps its WAL
	}
}
