package sqlite

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

var errSuperseded = errors.New("superseded")

func (n *node) supersededBy(e *replica.Epoch) error {
	return refuse("%s is %w by epoch %d on %s. The file is kept, with any commits that were not replicated; `holdfast sqlite follow --rejoin` sets it aside and makes this host a standby",
		n.Path, errSuperseded, e.Number, e.Host)
}

// replicate becomes the primary, unless another one is running.
func (n *node) replicate(ctx context.Context) error {
	h, err := n.replica.History(ctx)
	if err == nil && h.Newest == nil {
		err = n.replica.CheckUnused(ctx)
	}
	if err != nil {
		return err
	}
	switch present := exists(n.Path); {
	case present && n.dir.Role == roleStandby && n.Force:
		if sum, err := dbfile.Checksum(n.Path); err != nil {
			return err
		} else if n.dir.Updating && sum != n.dir.Checksum {
			return refuse("%s is a torn standby: run without --force to restore it again", n.Path)
		}
	case present && n.dir.Role != roleStandby:
	case present || h.Current != nil:
		return n.restoreAndTakeOver(ctx, h)
	case n.dir.Role != "" && !n.Force:
		return refuse("%s is missing and %s is empty: check the URL, or give --force to start with an empty database", n.Path, n.replica.URL())
	default:
		n.Log.Info("no replica to restore, creating an empty database", "path", n.Path)
		if err := n.setAside(datedLabel()); err != nil {
			return err
		}
	}
	return n.replicateFile(ctx, h)
}

func (n *node) restoreAndTakeOver(ctx context.Context, h replica.History) error {
	if err := n.requireDown(ctx, h.Newest); err != nil {
		return err
	}
	s := newStandby(n)
	defer s.close()
	e, result, err := s.promote(ctx, promotionRequest{})
	if err != nil {
		return err
	}
	return n.runPromoted(ctx, e, result, func(Promotion) {})
}

// replicateFile starts from the file at the database's path, if admit allows it.
func (n *node) replicateFile(ctx context.Context, h replica.History) error {
	e, latest, err := n.gatherEvidence(ctx, h)
	if err != nil {
		return err
	}
	v := admit(e)
	switch v {
	case otherDatabase:
		if e.marker.Database == "" && h.Current.Node == n.dir.Node {
			return refuse("%s has lost its _holdfast table or is another database: if a migration dropped the table, give --force once; otherwise move the file away to restore the replica", n.Path)
		}
		return refuse("%s holds another database than %s: check the URL, or move the file away to restore that database", n.replica.URL(), n.Path)
	case otherURL:
		return refuse("%s was replicated to another URL than %s: check the URL, or give --force to replicate there from now on", n.Path, n.replica.URL())
	case superseded:
		return n.supersededBy(h.Current)
	}
	if err := n.requireDown(ctx, h.Newest); err != nil {
		return err
	}
	if v == truncated && n.Exec != "" && !dbfile.InUse(n.Path) {
		n.Log.Warn("local file lost commits that the bucket has")
		if err := n.setAside(datedLabel()); err != nil {
			return err
		}
		return n.restoreAndTakeOver(ctx, h)
	}
	if v != admitted {
		if err := n.requireEqual(ctx, latest); err != nil {
			return err
		}
	}
	p, err := n.openPrimary(ctx)
	if err != nil {
		return err
	}
	defer p.db.Close()
	c := h.Current
	resumable := v == admitted && !n.Force && c != nil && c == h.Newest && c.Instance == n.dir.owner.Instance && latest.Epoch == c.Number
	if resumable && p.pinWAL(c, latest.TXID) {
		return p.run(ctx, c, latest.TXID, func() {})
	}
	if c, err = n.nextEpoch(ctx, h, e.marker.Database, &e.beat); err != nil {
		return err
	}
	return p.run(ctx, c, 0, func() {})
}

// gatherEvidence also returns the latest point, which is zero if the replica cannot be restored.
func (n *node) gatherEvidence(ctx context.Context, h replica.History) (e evidence, latest replica.Point, err error) {
	e = evidence{current: h.Current, node: n.dir.Node, force: n.Force}
	if h.Current != nil {
		if e.beat, err = n.replica.Heartbeat(ctx, h.Current); err != nil {
			return e, latest, err
		}
		if latest, err = n.replica.Resolve(ctx, h.Current, time.Time{}); errors.Is(err, replica.ErrEmpty) || errors.Is(err, replica.ErrDamaged) {
			latest = replica.Point{}
		} else if err != nil {
			return e, latest, err
		}
		e.uploaded = dbfile.PositionOf(latest.Header)
		if h.Current.Node == n.dir.Node && hasForeignWAL(n.Path, e.beat.Checkpoint) {
			return e, latest, refuse("%s was replaced by a stale copy, which %[1]s-wal would corrupt: move the -wal and -shm files away, or open the database once with sqlite3 if they were copied together", n.Path)
		}
	}
	db, err := dbfile.Open(ctx, n.Path)
	if err != nil {
		return e, latest, err
	}
	defer db.Close()
	e.marker, err = db.Marker()
	e.wal, _ = db.WAL() // a file without a WAL proves nothing
	return e, latest, err
}

// hasForeignWAL reports whether the file has a WAL, but is older than the last known checkpoint.
func hasForeignWAL(path string, checkpointed int64) bool {
	if wal, err := os.Stat(path + "-wal"); err != nil || wal.Size() == 0 {
		return false
	}
	revision, err := dbfile.CheckpointedRevision(path) // fails on a half-done checkpoint, which the WAL repairs
	return err == nil && revision < checkpointed
}

// requireEqual compares the file with a restore of p.
func (n *node) requireEqual(ctx context.Context, p replica.Point) error {
	different := refuse("%s differs from the replica in %s and may be a stale copy or another database: move it away to restore the replica, or give --force to make it the newest state",
		n.Path, n.replica.URL())
	if p.TXID == 0 {
		return different
	}
	return n.withRestored(ctx, p, func(file string) error {
		want, err := dbfile.Checksum(file)
		if err != nil {
			return err
		}
		if got, err := dbfile.Checksum(n.Path); err != nil || got == want {
			return err
		}
		return different
	})
}

// requireDown watches the heartbeat of e until it has expired, and fails if it changes.
func (n *node) requireDown(ctx context.Context, e *replica.Epoch) error {
	if e == nil || e.Instance == n.dir.owner.Instance { // we hold that instance's lock
		return nil
	}
	first, err := n.replica.Heartbeat(ctx, e)
	for beat, began := first, time.Now(); err == nil && beat.Alive() && time.Since(began) < replica.HeartbeatTimeout; {
		if !beat.Time.Equal(first.Time) {
			return refuse("%s holds epoch %d of %s and is running: to replace it, let `holdfast sqlite follow` catch up with that epoch, then promote", e.Host, e.Number, n.replica.URL())
		}
		wait.Sleep(ctx, 200*time.Millisecond)
		if err = ctx.Err(); err == nil {
			beat, err = n.replica.Heartbeat(ctx, e)
		}
	}
	return err
}

// nextEpoch claims and starts an epoch for the local file. judged is the
// heartbeat that the file was compared with, or nil if we are the running primary.
func (n *node) nextEpoch(ctx context.Context, h replica.History, database string, judged *replica.Heartbeat) (*replica.Epoch, error) {
	e, err := n.replica.Claim(ctx, h, database, n.dir.owner)
	if err != nil {
		return nil, err
	}
	defer n.holdClaim(ctx, e)()
	// Until the claim, another host could still start or resume an epoch.
	changed := fmt.Errorf("another primary was active in %s during the start: try again", n.replica.URL())
	now, err := n.replica.History(ctx)
	if err != nil {
		return nil, err
	}
	if now.Current == nil {
		return e, n.replica.Start(ctx, e, nil)
	}
	if h.Current == nil || now.Current.Number != h.Current.Number {
		return nil, changed
	}
	if judged != nil {
		beat, err := n.awaitHandover(ctx, h.Current, time.Now(), 0)
		if err != nil {
			return nil, err
		}
		if beat.Revision != judged.Revision || beat.TXID != judged.TXID {
			return nil, changed
		}
	}
	parent, err := n.replica.End(ctx, h.Current.Number)
	if err != nil {
		return nil, err
	}
	return e, n.replica.Start(ctx, e, &parent)
}

// holdClaim writes heartbeats for an epoch that has not started, so that others leave it alone.
func (n *node) holdClaim(ctx context.Context, e *replica.Epoch) (stop func()) {
	return background(ctx, func(until context.Context) {
		every(until, replica.HeartbeatInterval, func() {
			// stop does not cancel the request: it could then land after a later heartbeat.
			_ = n.replica.WriteHeartbeat(ctx, e.Number, replica.Heartbeat{State: replica.Starting})
		})
	})
}

// rejoin sets a superseded primary's file aside once another host has started an
// epoch. If that host gave up instead, the file stays and resumes as the primary.
func (n *node) rejoin(ctx context.Context) error {
	for {
		h, err := n.replica.History(ctx)
		if err != nil || h.Current == nil {
			return err
		}
		e, _, err := n.gatherEvidence(ctx, h)
		if err != nil {
			return err
		}
		if admit(e) == superseded {
			if dbfile.InUse(n.Path) {
				return refuse("%s is superseded, but a program still has it open: stop the application, then rejoin", n.Path)
			}
			return n.setAside(datedLabel())
		}
		if beat, err := n.replica.Heartbeat(ctx, h.Newest); err != nil || !beat.Alive() {
			return err
		}
		if !wait.Sleep(ctx, claimPoll) {
			return ctx.Err()
		}
	}
}
