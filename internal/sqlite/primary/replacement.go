package primary

import (
	"context"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/gate"
	"github.com/holdfast-db/holdfast/internal/sqlite/layout"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/replicator"
	"github.com/holdfast-db/holdfast/internal/sqlite/role"
	"github.com/holdfast-db/holdfast/internal/sqlite/shipping"
	"github.com/holdfast-db/holdfast/internal/sys/fileops"
	"github.com/holdfast-db/holdfast/internal/sys/timemath"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	// secureLimit is how long the application's rename of a database waits for the upload of its last commits.
	secureLimit = 10 * time.Second
	// The application has finished its restore once it has changed nothing for restoreRest, or after restoreLimit.
	restoreRest  = time.Second
	restoreLimit = time.Minute
)

var errReplaced = errors.New("the application has replaced its database")

// moves is what the application has done to the paths of its databases. Only the gate can tell that from an accident of another program.
type moves struct {
	mu     sync.Mutex
	last   time.Time       // when it last moved a database, or moved anything just after that
	placed map[string]bool // the paths of the databases to which it has moved something
}

func (m *moves) update(change func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	change()
}

// isWithin reports whether the application has moved a database in the last period.
func (m *moves) isWithin(period time.Duration) (recent bool) {
	m.update(func() { recent = time.Since(m.last) < period })
	return recent
}

// hasPlaced reports whether it has recently moved something to the path of one.
func (m *moves) hasPlaced() (placed bool) {
	m.update(func() { placed = len(m.placed) > 0 && time.Since(m.last) < restoreLimit })
	return placed
}

// byPath returns the connections to the application's files.
func (w *localWriter) byPath() map[string]*dbfile.DB {
	all := map[string]*dbfile.DB{}
	for name, db := range w.Databases() {
		all[filepath.Join(w.Host.Shown, name)] = db
	}
	return all
}

// concerns reports whether a move takes a database or holdfast's state away, and returns the databases to whose paths it brings a file.
func (w *localWriter) concerns(move gate.Move) (removes bool, replaced map[string]*dbfile.DB) {
	covers := func(moved, path string) bool {
		return moved != "" && (path == moved || strings.HasPrefix(path, moved+"/"))
	}
	removes, replaced = covers(move.From, w.Host.Path+layout.StateSuffix), map[string]*dbfile.DB{}
	for _, db := range w.Connections() {
		path := db.Path()
		removes = removes || covers(move.From, path) || covers(move.From, path+"-wal")
		isWritten := move.From == "" && move.To == path && (move.Empties || !fileops.MayExist(path))
		if isWritten || move.From != "" && covers(move.To, path) && fileops.MayExist(sourceOf(move, path)) {
			replaced[path] = db
		}
	}
	return removes, replaced
}

// sourceOf returns the path from which a rename brings a file to path.
func sourceOf(move gate.Move, path string) string {
	return move.From + strings.TrimPrefix(path, move.To)
}

// beforeMove uploads the last commits before the application moves a database away or replaces it, so that they stay restorable.
// It reports whether the call opens another file that is replicated, of which the standby must know first.
func (w *localWriter) beforeMove(move gate.Move) (opensFile bool) {
	w.secureBefore(move)
	_, isReplicated := w.Tree().NameOf(move.To)
	return isReplicated && move.From == ""
}

func (w *localWriter) secureBefore(move gate.Move) {
	p := w.primary
	var underWay bool
	p.moves.update(func() {
		if underWay = time.Since(p.moves.last) < restoreRest; underWay && move.From != "" {
			p.moves.last = time.Now()
		}
	})
	removes, replaced := w.concerns(move)
	if !removes && len(replaced) == 0 {
		return
	}
	if !underWay && w.areInPlace() {
		m := p.monitor.Load()
		ctx, cancel := context.WithTimeout(m.life, secureLimit)
		defer cancel()
		if _, err := m.secured(ctx); err != nil {
			p.host.Log.Warn("the application moves a database whose last commits may not be in the bucket", "error", err)
		}
	}
	p.moves.update(func() {
		if p.moves.placed == nil || time.Since(p.moves.last) > restoreLimit {
			p.moves.placed = map[string]bool{}
		}
		p.moves.last = time.Now()
		for path := range replaced {
			p.moves.placed[path] = true
		}
	})
	for path, db := range replaced {
		if move.Empties {
			if err := db.Vacate(); err != nil {
				p.host.Log.Warn("cannot make way for the application's copy over its database", "path", path, "error", err)
				p.moves.update(func() { delete(p.moves.placed, path) })
				continue
			}
		}
		if move.From == "" || p.isSQLiteFile(sourceOf(move, path)) {
			db.RemoveJournals() // without holdfast's connection, the application's last one would have done that
		}
	}
}

func (w *localWriter) areInPlace() bool {
	for _, db := range w.Connections() {
		if _, err := db.WAL(); err != nil {
			return false
		}
	}
	return w.Host.Dir.InPlace()
}

// isSQLiteFile opens no file on which this process has locks.
func (p *Primary) isSQLiteFile(path string) bool {
	info, err := os.Stat(path)
	if err != nil {
		return false
	}
	for _, db := range p.local.byPath() {
		if db.Is(info) {
			return false
		}
	}
	return layout.IsDatabase(path)
}

func (p *Primary) isBeingCopied(path string) bool {
	if !replicator.WrittenLately(path) || !p.isSQLiteFile(path) {
		return false
	}
	_, err := dbfile.Sniff(path)
	return errors.Is(err, dbfile.ErrIncomplete)
}

// awaitRestore returns once the application has stopped moving and writing files.
func (p *Primary) awaitRestore(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, restoreLimit)
	defer cancel()
	var changes uint64
	changed := time.Now()
	_ = wait.Until(ctx, poll, func() (done bool) { // either way, the wait is over
		if n := p.local.Tree().Changes(); n != changes {
			changes, changed = n, time.Now()
		}
		var placed []string
		p.moves.update(func() {
			done, placed = time.Since(timemath.Later(p.moves.last, changed)) > restoreRest, slices.Collect(maps.Keys(p.moves.placed))
		})
		done = done && !slices.ContainsFunc(placed, p.isBeingCopied)
		return done || p.app.process == nil || p.app.process.Exited() || p.monitor.Load().isClaimed() || p.Lease.Err() != nil
	})
}

// replacements returns the databases that are lost and have another file at their paths, if the application has put each there.
func (p *Primary) replacements() (paths []string) {
	var placed map[string]bool
	p.moves.update(func() { placed, p.moves.placed = p.moves.placed, nil })
	for path, db := range p.local.byPath() {
		if _, err := db.WAL(); !errors.Is(err, dbfile.ErrReplaced) || !fileops.MayExist(path) {
			continue
		}
		if !placed[path] || !p.isSQLiteFile(path) {
			return nil
		}
		paths = append(paths, path)
	}
	return paths
}

// adoptReplacements ends the run with role.Replaced if the application has replaced its databases by sound ones.
// Otherwise it returns role.Done, and they count as lost.
func (p *Primary) adoptReplacements(ctx context.Context) role.Outcome {
	if !p.moves.isWithin(restoreLimit) {
		return role.Outcome{}
	}
	p.awaitRestore(ctx)
	paths := p.replacements()
	if len(paths) == 0 {
		return role.Outcome{}
	}
	p.monitor.Load().markStopping()
	p.app.service.Ended(nil)
	p.Lease.ForbidPause()
	p.app.process.Stop(p.Lease, fenceGrace)
	for _, path := range paths {
		if err := localfile.CheckReplacement(path); err != nil {
			p.host.Log.Error("the application has put a damaged database in place, so the replicated one comes back", "path", path, "error", err)
			return role.Outcome{}
		}
	}
	p.host.Log.Warn("the application has replaced its database, which becomes the newest state; `holdfast sqlite restore --to-time` brings the old one back",
		"paths", paths)
	p.sender.Protect(shipping.Gate, errReplaced) // or the standby would take over with the old state
	giveUp, cancel := context.WithTimeout(context.Background(), secureLimit)
	defer cancel()
	_ = wait.Until(giveUp, failover.PingPeriod/10, func() bool { return !p.sender.MayHaveCurrentStandby() }) // if it takes over, the new files are kept
	p.sender.Stop()
	p.Lease.End()
	p.monitor.Load().stop()
	beat := p.monitor.Load().report()
	beat.State, p.yielding = replica.Stopped, false
	p.host.ForgetSolitude()
	_ = p.writeLastHeartbeat(p.monitor.Load().epoch, beat, false) // otherwise the next start waits for the lease
	return role.Outcome{Event: role.Replaced, Err: errReplaced}
}

// endAdoption follows the start of the application, from which on the files are the primary's like any others.
func (p *Primary) endAdoption(e *replica.Epoch) {
	if p.host.AdoptsReplacement {
		p.host.AdoptsReplacement, p.host.Force = false, false
		p.host.Notices.AdoptedReplacement(e.Number)
	}
}
