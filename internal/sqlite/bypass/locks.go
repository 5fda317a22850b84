package bypass

import (
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
)

const (
	// lockWatchLength is for how long after such a commit the write lock is watched, which takes about 5 % of a CPU.
	lockWatchLength = 5 * time.Second
	// After enoughCommits that were not the application's, the watch rests.
	enoughCommits = 30
	lockWatchRest = 30 * time.Second

	// closeEnough is the longest time from the sight of a lock to that of the commit which its holder is taken to have made.
	closeEnough = 300 * time.Microsecond
	// Another program's commit can follow an empty transaction of the application that closely, but seldom does.
	// So the application must be seen before sureSightings commits, and before one in sureShare.
	sureSightings, sureShare = 3, 5
)

// lockWatch finds the writer of a commit by the write lock, which the kernel names unless it is an OFD lock or in another container.
type lockWatch struct {
	db          *dbfile.DB
	until, rest time.Time

	last    sighting
	writers map[dbfile.WALPosition]int // the processes of the application that have committed from these positions
	members map[int]bool               // whether a process is the application's

	commits, sightings int // in this watch: all that have bypassed the gate, and those of the application
}

type sighting struct {
	at  time.Time
	pid int
	end dbfile.WALPosition
}

func (w *lockWatch) isOn(now time.Time) bool { return now.Before(w.until) }

func (w *lockWatch) sample(isApplication func(pid int) bool) {
	last := w.last
	w.last.at = time.Now()
	w.last.pid, w.last.end = w.db.WriterAndEnd()
	if last.pid <= 0 || w.last.end == last.end || time.Since(last.at) > closeEnough {
		return
	}
	if _, known := w.members[last.pid]; !known {
		w.members[last.pid] = isApplication(last.pid)
	}
	if w.members[last.pid] {
		w.writers[last.end] = last.pid
	}
}

// judge returns the process of the application that was seen to make a commit, or 0. It begins or extends the watch.
func (w *lockWatch) judge(c Commit, now time.Time) (pid int, sure bool) {
	switch {
	case now.Before(w.rest), w.isOn(now) && c.DB != w.db:
		return 0, false
	case !w.isOn(now):
		*w = lockWatch{db: c.DB, until: now.Add(lockWatchLength), writers: map[dbfile.WALPosition]int{}, members: map[int]bool{}}
		return 0, false
	}
	w.until = now.Add(lockWatchLength)
	w.commits++
	if pid = w.writers[c.From]; pid != 0 {
		w.sightings++
	}
	sure = w.sightings >= sureSightings && w.sightings*sureShare >= w.commits
	if w.commits >= enoughCommits {
		*w = lockWatch{rest: now.Add(lockWatchRest)}
	}
	return pid, sure
}
