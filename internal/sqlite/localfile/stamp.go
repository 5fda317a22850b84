package localfile

import (
	"encoding/json"
	"os"

	"golang.org/x/sys/unix"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
)

const stampVersion = 1

// StampRecord is the file as its primary last saw it. Losing it costs only a snapshot, so it is not flushed.
type StampRecord struct {
	Version  int                `json:"version"`
	File     dbfile.Stamp       `json:"file"`
	Stopped  bool               `json:"stopped,omitempty"`  // with every commit in the bucket
	WAL      dbfile.WALPosition `json:"wal,omitzero"`       // the end of the WAL that the stop emptied into the file
	Changed  int64              `json:"ctime_ns,omitempty"` // of the file after that stop
	EmptyWAL dbfile.Stamp       `json:"empty_wal,omitzero"`
}

// LoadStamp also reports whether the file is still as recorded.
func (d *File) LoadStamp() (r StampRecord, intact bool) {
	data, err := os.ReadFile(d.Dir.Path(statedir.StampFile))
	if err != nil || json.Unmarshal(data, &r) != nil || r.Version != stampVersion {
		return StampRecord{}, false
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

func (d *File) saveStamp(r StampRecord) {
	r.Version = stampVersion
	data, _ := json.Marshal(r)
	_ = os.WriteFile(d.Dir.Path(statedir.StampFile), data, 0o600)
}

// UpdateStamp records a checkpoint, so that a start after a crash can tell a chown from a copy. db is the primary's connection.
func (d *File) UpdateStamp(db *dbfile.DB) {
	if r, intact := d.LoadStamp(); intact && !r.Stopped {
		return
	}
	file, err := dbfile.ReadStamp(d.Path)
	if _, replaced := db.WAL(); err == nil && replaced == nil {
		d.saveStamp(StampRecord{File: file})
	}
}

// EmptyWALs leaves each file of a cleanly stopped primary complete by itself, as SQLite does.
// After any other stop, the WAL is the proof that the file is newer than the replica.
func (o *Owner) EmptyWALs() {
	empty := func(_ dbfile.Entry, d *File) error {
		file, end, err := dbfile.EmptyWAL(d.Path)
		if err != nil {
			d.Log.Info("cannot empty the checkpointed WAL", "path", d.Shown, "error", err)
		}
		wal, _ := dbfile.ReadStamp(d.Path + "-wal")
		d.saveStamp(StampRecord{File: file, Stopped: true, WAL: end, Changed: changeTime(d.Path), EmptyWAL: wal})
		return nil
	}
	_ = empty(dbfile.Entry{}, o.File)
	_ = o.Directory.withMembers(entriesNamed(nil, o.Directory.managed()), empty) // otherwise one keeps its WAL
}
