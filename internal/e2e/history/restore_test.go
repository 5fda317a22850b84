package history

import (
	"encoding/json"
	"fmt"
	"slices"
	"sync"
	"time"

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
	create := []string{"branch", "create", name, dir, "--port", port, "--pg-bin", h.installed().pgBin, "--wait", "0"}
	if _, err := h.run(h.client, currentBuild, slices.Concat(create, h.archiveFlags(url), target)...); err != nil {
		return err
	}
	verdict := inspect(login{"127.0.0.1:" + port, dbaRole, appDatabase})
	_, err := h.run(h.client, currentBuild, "branch", "drop", name, dir)
	must(err)
	return verdict
}

// restorePoint is a target of a restore, which lies within a period.
type restorePoint struct {
	flag, value string
	period
}

// restorePoints are those that the archive must still have.
type restorePoints struct {
	mu      sync.Mutex
	all     []restorePoint
	damaged bool // objects were lost, so the archive may have gaps
}

func (r *restorePoints) add(p restorePoint) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.all = append(r.all, p)
}

func (r *restorePoints) list() (all []restorePoint, damaged bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.all), r.damaged
}

// giveUp precedes a prune or damage, and follows the move to another archive.
func (r *restorePoints) giveUp(damaged bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.all, r.damaged = nil, r.damaged || damaged
}

// markRestorePoint records a time or a name, in turns.
func (h *history) markRestorePoint() {
	if h.installed().release != "" {
		return
	}
	now := time.Now().Truncate(time.Microsecond)
	p := restorePoint{"--to-time", now.Format(time.RFC3339Nano), period{now, now}}
	if h.done%2 == 1 {
		h.await(recovery, "a named restore point", func() error {
			p.flag, p.value = "--to-name", fmt.Sprint("point", h.next())
			_, err := h.query(h.primary().login(dbaRole, "postgres"), "SELECT pg_create_restore_point('"+p.value+"'), pg_logical_emit_message(true, 'test', '')")
			return err
		})
		p.to = time.Now()
	}
	h.points.add(p)
	h.awaitWrites() // a time can be restored only once a later commit exists
}

// awaitArchived waits until the archive has every commit so far.
func (h *history) awaitArchived() {
	now := time.Now()
	h.awaitWrites()
	h.awaitStatus(recovery, "the archive to catch up", func(s api.Status) bool { return s.Archive.CompleteUntil.After(now.Add(time.Second)) })
}

// checkRestorePoint wants every write that was acknowledged before the point, and none that was sent after it.
func (h *history) checkRestorePoint(p restorePoint) {
	if err := h.restore(h.archiveURL(), []string{p.flag, p.value}, func(restored login) error { return h.checkLedger(restored, p.period) }); err != nil {
		failf(honesty, "restore %s %s: %v", p.flag, p.value, err)
	}
}

// checkArchive restores to the points between the steps. An archive that nobody damaged has no gap.
func (h *history) checkArchive() {
	h.awaitArchived()
	points, damaged := h.points.list()
	for _, p := range points {
		h.checkRestorePoint(p)
	}
	if damaged {
		return
	}
	from := h.archiveFlags(h.archiveURL())
	out, err := h.run(h.client, currentBuild, append([]string{"backup", "list", "--json"}, from...)...)
	var listing struct{ Ranges, Gaps []json.RawMessage }
	if err != nil || json.Unmarshal([]byte(out), &listing) != nil || len(listing.Ranges) != 1 || len(listing.Gaps) != 0 {
		failf(honesty, "want one restorable range and no gap: %v\n%s", err, out)
	}
	if _, err := h.run(h.client, currentBuild, append([]string{"backup", "verify", "--checksums-only"}, from...)...); err != nil {
		failf(honesty, "%v", err)
	}
}
