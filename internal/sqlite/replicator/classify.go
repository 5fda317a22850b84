package replicator

import (
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/filetree"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
)

// classifier tells a directory's databases from its plain files, for one run of a primary. A SQLite file is plain
// if it is a backup of a database, an upload in a subdirectory, or not named like a database, until a program commits to it.
type classifier struct {
	root     string
	database string // the ID in the markers
	began    time.Time
	hinted   routine.Signal

	// reading is held while a file is open here. Closing it would drop the locks of a connection that began meanwhile.
	reading sync.Mutex
	plain   map[string]plainFile

	mu       sync.Mutex
	claimed  map[string]fs.FileInfo // the databases that this process may have open
	hints    map[string]bool        // new names that may be databases; "" stands for any
	journals map[string]bool        // databases beside which a journal has appeared
	written  map[string]bool        // files to which the application has committed, although their names are no databases'
}

type plainFile struct {
	info     fs.FileInfo
	counters dbfile.Counters
	isBackup bool
}

func newClassifier(root, database string, entries []dbfile.Entry, hinted routine.Signal) *classifier {
	c := &classifier{
		root: root, database: database, began: time.Now(), hinted: hinted, plain: map[string]plainFile{},
		claimed: map[string]fs.FileInfo{}, hints: map[string]bool{}, journals: map[string]bool{}, written: map[string]bool{},
	}
	for _, e := range entries {
		c.claim(e.Name)
	}
	return c
}

func (c *classifier) update(change func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	change()
}

// claim precedes the opening of a database.
func (c *classifier) claim(name string) {
	c.reading.Lock()
	defer c.reading.Unlock()
	info, _ := os.Stat(filepath.Join(c.root, name)) // the opening fails too
	delete(c.plain, name)
	_ = filetree.MarkPlain(c.root, name, false) // a file that has been a member counts as one anyway
	c.update(func() {
		c.claimed[name] = info
		delete(c.journals, name)
		delete(c.written, name)
	})
}

// disown follows the closing of a database. Its name stays claimed, and its file may become a database under another one.
func (c *classifier) disown(name string) { c.update(func() { c.claimed[name] = nil }) }

// release gives up the claims on the names that are not in use, and returns those.
func (c *classifier) release(isInUse func(name string) bool) (names []string) {
	c.update(func() {
		for name := range c.claimed {
			if !isInUse(name) {
				delete(c.claimed, name)
				names = append(names, name)
			}
		}
	})
	return names
}

func (c *classifier) isClaimed(name string) (claimed bool) {
	c.update(func() { _, claimed = c.claimed[name] })
	return claimed
}

// hasClaimed reports whether a file is a claimed database, under any name.
func (c *classifier) hasClaimed(name string, info fs.FileInfo) (claimed bool) {
	c.update(func() {
		_, claimed = c.claimed[name]
		for _, other := range c.claimed {
			claimed = claimed || other != nil && os.SameFile(info, other)
		}
	})
	return claimed
}

// appeared notes a new path.
func (c *classifier) appeared(name string) {
	database := layout.DatabaseOf(name)
	isJournal := database != name && layout.MayBeMember(database)
	if name != "" && !isJournal && !layout.NamesDatabase(name) {
		return
	}
	c.update(func() {
		if _, claimed := c.claimed[database]; claimed {
			return
		}
		c.hints[database] = true
		if isJournal {
			c.journals[database] = true
		}
		c.hinted.Send()
	})
}

// noteCommit records that the gate has seen the application commit to a file.
func (c *classifier) noteCommit(name string) {
	c.update(func() {
		if _, claimed := c.claimed[name]; !claimed {
			c.written[name] = true
		}
	})
	c.appeared(name + "-wal")
}

// sniff is dbfile.Sniff for a file that this process may have open under another name.
func (c *classifier) sniff(name string, info fs.FileInfo) (isSQLite bool, err error) {
	c.reading.Lock()
	defer c.reading.Unlock()
	var isOpen bool
	c.update(func() {
		for other, claimed := range c.claimed {
			isOpen = isOpen || other != name && claimed != nil && os.SameFile(info, claimed)
		}
	})
	if isOpen {
		return false, nil
	}
	return dbfile.Sniff(filepath.Join(c.root, name))
}

// isWritten reports whether a program commits to a file in WAL mode, or the gate has said that it does. The caller holds c.reading.
func (c *classifier) isWritten(name string) (written bool) {
	path := filepath.Join(c.root, name)
	c.update(func() { written = c.written[name] })
	return written || layout.FileSize(path+"-wal") > 0 && dbfile.InUse(path)
}

// plainNames returns the SQLite files to which a program may commit one day.
func (c *classifier) plainNames() []string {
	c.reading.Lock()
	defer c.reading.Unlock()
	maps.DeleteFunc(c.plain, func(name string, _ plainFile) bool { return !fileops.MayExist(filepath.Join(c.root, name)) })
	return slices.Collect(maps.Keys(c.plain))
}

// forget follows the end of a file that has not become a member.
func (c *classifier) forget(name string) {
	c.update(func() {
		delete(c.journals, name)
		delete(c.written, name)
	})
}

// takeHints returns the names that have appeared since the last call.
func (c *classifier) takeHints() (hints map[string]bool) {
	c.update(func() {
		hints = maps.Clone(c.hints)
		clear(c.hints)
	})
	return hints
}

// isDatabase reports whether a regular file is a database that holdfast replicates as such, or the journal of one.
func (c *classifier) isDatabase(name string, info fs.FileInfo) bool {
	c.reading.Lock()
	defer c.reading.Unlock()
	path := filepath.Join(c.root, name)
	if database := layout.DatabaseOf(name); database != name {
		c.suspect(database) // no event tells of a journal from before the start
		owner, err := os.Stat(filepath.Join(c.root, database))
		if layout.DatabaseName.MatchString(database) && (err == nil && owner.Size() == 0 || dbfile.IsJournal(path)) {
			return true
		}
		return err == nil && owner.Mode().IsRegular() && (c.hasClaimed(database, owner) || layout.IsDatabase(filepath.Join(c.root, database)))
	}
	switch {
	case c.hasClaimed(name, info):
		return true
	case !layout.MayBeMember(name), !layout.NamesDatabase(name) && !c.isWritten(name):
		return false
	case info.Size() == 0:
		return fileops.MayExist(path+"-journal") || fileops.MayExist(path+"-wal")
	}
	counters, isSQLite := dbfile.ReadCounters(path)
	return isSQLite && !c.isPlainWith(name, info, counters)
}

// suspect has the next scan look at a name.
func (c *classifier) suspect(name string) {
	c.update(func() { c.hints[name] = true })
	c.hinted.Send()
}

// isPlainWith also records the answer on the disk. The caller holds c.reading.
func (c *classifier) isPlainWith(name string, info fs.FileInfo, counters dbfile.Counters) bool {
	path := filepath.Join(c.root, name)
	last, known := c.plain[name]
	wasPlain := known || layout.IsPlain(c.root, name)
	known = known && os.SameFile(info, last.info)
	file := plainFile{info, counters, last.isBackup}
	if !known || !info.ModTime().Equal(last.info.ModTime()) || info.Size() != last.info.Size() {
		marker, err := dbfile.CheckpointedMarker(path)
		source, isOurs := strings.CutPrefix(marker.Database, c.database+"/")
		wasRenamed := !wasPlain && !fileops.MayExist(filepath.Join(c.root, source))
		file.isBackup = isOurs && !wasRenamed || err != nil && known && last.isBackup
	}
	var hadJournal bool
	c.update(func() { hadJournal = c.journals[name] })
	hadJournal = hadJournal || layout.FileSize(path+"-wal") > 0 // no event shows one in an excluded directory
	isUpload := strings.Contains(name, "/") && changeTime(info).After(c.began) && !hadJournal
	inUse := known && counters.IsCommitAfter(last.counters) || dbfile.HasOrdinaryCommit(path) || !file.isBackup && hadJournal
	plain := !inUse && (file.isBackup || isUpload || wasPlain)
	if plain != wasPlain {
		_ = filetree.MarkPlain(c.root, name, plain) // otherwise a stop may seal the file
	}
	if plain {
		c.plain[name] = file
	} else if wasPlain {
		delete(c.plain, name)
		c.update(func() { c.claimed[name] = info }) // what showed the commit may be gone at the next look
	}
	return plain
}

// isBackup reports whether a plain file is a copy of a database, or one of PocketBase's archives. No row refers to those.
func (c *classifier) isBackup(name string) bool {
	if strings.HasPrefix(name, "backups/") && fileops.MayExist(filepath.Join(c.root, layout.PocketBaseScratch)) {
		return true
	}
	c.reading.Lock()
	defer c.reading.Unlock()
	path := filepath.Join(c.root, name)
	if c.isClaimed(name) || !layout.IsDatabase(path) {
		return false
	}
	marker, _ := dbfile.CheckpointedMarker(path) // a damaged file has none
	return strings.HasPrefix(marker.Database, c.database+"/")
}

// isBackupWrite reports whether a program writes the first page of a backup, for which no standby is needed.
func (c *classifier) isBackupWrite(name string, page []byte, databases []*dbfile.DB) bool {
	c.reading.Lock()
	path := filepath.Join(c.root, name)
	info, err := os.Stat(path)
	if err != nil || c.hasClaimed(name, info) {
		c.reading.Unlock()
		return false
	}
	counters, isSQLite := dbfile.ReadCounters(path)
	isPlain := isSQLite && c.isPlainWith(name, info, counters)
	c.reading.Unlock()
	if isSQLite {
		return isPlain && counters.ReplacesContents(page)
	}
	return dbfile.BeginsBackup(page, databases)
}

func changeTime(info fs.FileInfo) time.Time {
	return time.Unix(info.Sys().(*syscall.Stat_t).Ctim.Unix())
}
