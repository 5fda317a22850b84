package primary

import (
	"errors"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
)

func (m *Monitor) sawCommit() (seen bool) {
	m.sample()
	m.update(func() { seen = m.usage.commits && m.files == nil })
	for _, f := range m.files.list() {
		seen = seen || f.stream.Load().sawCommit()
	}
	return seen
}

// tendDatabase ends a pin that Litestream no longer needs. It also keeps the file
// recognisable after a crash, lets Litestream checkpoint, and shrinks the WAL afterwards.
func (m *Monitor) tendDatabase() {
	m.p.releasePin(m.Epoch)
	if _, err := m.p.DB.WAL(); err != nil { // never write to a file that was moved or replaced
		return
	}
	if repaired, _ := m.p.DB.Repair(); repaired { // the next call retries
		m.p.Log.Warn("recreated replication tables; exclude _holdfast and _litestream_* from migrations")
	}
	_, err := m.p.DB.Marker()
	locker := m.p.DB.ExclusiveLocker()
	var sealReader string
	if m.p.Exec == "" && !m.p.isMember() { // otherwise the application has started since, and that is only a console
		sealReader = m.p.SealReader()
	}
	var salt uint64
	m.update(func() {
		m.usage.sealReader = sealReader
		if m.schemaErr = nil; errors.Is(err, dbfile.ErrCorrupt) {
			m.schemaErr = err
		}
		m.usage.observeLocker(locker, time.Now())
		salt = m.tracker.uploaded.Salt
	})
	_ = m.p.DB.ShrinkWAL(walKept, salt)
}
