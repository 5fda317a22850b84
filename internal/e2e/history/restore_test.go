package history

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/archive"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

// archiveFlags name an archive for the client host, which reaches the bucket also during an outage.
func (h *history) archiveFlags(url string) []string {
	return []string{"--from", url, "--endpoint", "http://" + h.address(steadyBucketPort), "--credentials-file", clientCredentials}
}

func (h *history) archiveURL() string {
	return h.awaitStatus(recovery, "the archive's URL", func(s api.Status) bool { return s.Archive.URL != "" }).Archive.URL
}

// restore creates a branch on the client host, where no agent helps, and lets inspect judge it.
func (h *history) restore(url string, target []string, inspect func(login) error) error {
	n := h.next()
	name, port := fmt.Sprint("copy", n), fmt.Sprint(20000+n)
	const dir = "--dir=/tmp/branches"
	create := []string{"branch", "create", name, dir, "--port", port, "--pg-bin", h.installed().pgBin, "--wait", "0",
		"--accept-loss", "suspect-backup,failed-verification"} // inspect judges the rows
	if _, err := h.run(h.client, currentBuild, slices.Concat(create, h.archiveFlags(url), target)...); err != nil {
		return err
	}
	verdict := inspect(login{"127.0.0.1:" + port, dbaRole, appDatabase})
	_, err := h.run(h.client, currentBuild, "branch", "drop", name, dir)
	must(err)
	return verdict
}

const toTime, toName, toTimeline = "--to-time", "--to-name", "--timeline"

// restorePoint is a target of a restore, which lies within a period.
type restorePoint struct {
	flag, value string
	period
	lastSegment string // has a later commit; see segmentOf
	givenUp     uint32 // its timeline, if a rollback has given the point up
}

// restorePoints are those that the archive must still have, unless they need a damaged object.
type restorePoints struct {
	mu      sync.Mutex
	all     []restorePoint
	damages damages
}

// add records a point of a healthy cluster, which has uploaded again what it could.
func (r *restorePoints) add(p restorePoint) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.all, r.damages = append(r.all, p), slices.DeleteFunc(r.damages, damage.isUploadedAgain)
}

func (r *restorePoints) list() []restorePoint {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.all)
}

// addDamage precedes the damage.
func (r *restorePoints) addDamage(d damage) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.damages = append(r.damages, d)
}

// giveUpPointsAt precedes the damage of a tail or history file. No member can upload those of a
// timeline that a rollback gave up.
func (a *act) giveUpPointsAt(d damage) {
	a.points.mu.Lock()
	defer a.points.mu.Unlock()
	a.points.all = slices.DeleteFunc(a.points.all, func(p restorePoint) bool {
		needed := p.givenUp != 0 && d.isUploadedAgain() && strings.Contains(d.key, fmt.Sprintf("/%08X", p.givenUp))
		if needed {
			a.excuse(pointsGivenUp, d.key)
		}
		return needed
	})
}

func (r *restorePoints) damaged() damages {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.damages)
}

// forgetDamage follows the move to another archive, or a prune of all that was damaged.
func (r *restorePoints) forgetDamage() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.damages = nil
}

// giveUpPoints precedes a prune, and follows the move to another archive.
func (a *act) giveUpPoints() {
	a.excuse(pointsGivenUp, a.op.name)
	a.points.mu.Lock()
	defer a.points.mu.Unlock()
	a.points.all = nil
}

// markRestorePoint records a time or a name, in turns.
func (h *history) markRestorePoint() {
	if h.installed().release != "" {
		return
	}
	h.points.add(h.newRestorePoint([]string{toTime, toName}[h.done%2]))
}

// newRestorePoint returns the present as a time or a name.
func (h *history) newRestorePoint(flag string) restorePoint {
	now := time.Now().Truncate(time.Microsecond)
	p := restorePoint{flag: toTime, value: now.Format(time.RFC3339Nano), period: period{now, now}}
	if flag == toName {
		h.await(recovery, "a named restore point", func() error {
			p.flag, p.value = toName, fmt.Sprint("point", h.next())
			_, err := h.query(h.primary().login(dbaRole, "postgres"), "SELECT pg_create_restore_point('"+p.value+"'), pg_logical_emit_message(true, 'test', '')")
			return err
		})
		p.to = time.Now()
	}
	h.awaitWrites() // a time can be restored only once a later commit exists
	h.await(recovery, "the current WAL segment", func() error {
		file, err := h.query(h.primary().login(dbaRole, "postgres"), "SELECT pg_walfile_name(pg_current_wal_lsn())")
		p.lastSegment = segmentOf(file)
		return err
	})
	return p
}

// awaitArchived waits until the archive has every commit so far.
func (h *history) awaitArchived() {
	now := time.Now()
	h.awaitWrites()
	h.awaitStatus(recovery, "the archive to catch up", func(s api.Status) bool { return s.Archive.CompleteUntil.After(now.Add(time.Second)) })
}

// checkRestorePoint wants every write that was acknowledged before the point, and none that was sent after it.
func (h *history) checkRestorePoint(p restorePoint) {
	err := h.restore(h.archiveURL(), []string{p.flag, p.value}, func(restored login) error { return h.checkLedger(restored, p.period) })
	if err == nil {
		return
	}
	damaged := h.points.damaged()
	if !damaged.excuseRefusal(p, err) {
		failf(honesty, "restore %s %s, with the damage %v: %v", p.flag, p.value, damaged, err)
	}
	h.logf("restore %s %s is refused for a damaged object", p.flag, p.value)
	h.excuse(refusedPoint, p.value)
}

func (h *history) checkRestorePoints() {
	h.awaitArchived()
	for _, p := range h.points.list() {
		h.checkRestorePoint(p)
	}
}

// checkArchive restores to the points between the steps. The archive has no fault but those that the history has caused.
func (h *history) checkArchive() {
	h.checkRestorePoints()
	damaged, from := h.points.damaged(), h.archiveFlags(h.archiveURL())
	out, err := h.run(h.client, currentBuild, append([]string{"backup", "list", "--json"}, from...)...)
	var listing struct {
		Ranges []json.RawMessage
		Gaps   []archive.Gap
	}
	if err != nil || json.Unmarshal([]byte(out), &listing) != nil || len(listing.Ranges) == 0 || len(listing.Ranges) > 1+len(listing.Gaps) {
		failf(honesty, "want one restorable range, and at most one more for each gap: %v\n%s", err, out)
	}
	for _, gap := range listing.Gaps {
		if !damaged.include(gap.Key) {
			failf(honesty, "the archive has a gap at %s, with the damage %v:\n%s", gap.Key, damaged, out)
		}
		h.excuse(walGap, gap.Key)
	}
	_, err = h.run(h.client, currentBuild, append([]string{"backup", "verify", "--checksums-only"}, from...)...)
	if damaged.explain(err) {
		h.excuse(failedVerification, "at the end")
	} else if err != nil {
		failf(honesty, "with the damage %v: %v", damaged, err)
	}
}
