package sqlite

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Reasons why a file cannot become the primary now.
var (
	errSuperseded = errors.New("superseded")
	errRunning    = errors.New("is running")
	errStale      = errors.New("stale copy")
	errUndated    = errors.New("copy of unknown age")
	errForeign    = errors.New("another file is at the path")
	errEmptyFile  = errors.New("the file is empty")
	errChanged    = errors.New("another primary was active during the start: try again")
)

func (n *node) supersededBy(e *replica.Epoch) error {
	return refuse("%s is %w by epoch %d on %s. The file is kept, with any commits that were not replicated; `holdfast sqlite follow --rejoin` sets it aside and makes this host a standby",
		n.shown, errSuperseded, e.Number, e.Host)
}

// replicate becomes the primary, unless another one is running.
func (n *node) replicate(ctx context.Context) error {
	for tries := 1; ; tries++ {
		if err := n.tryReplicate(ctx); !errors.Is(err, errChanged) || tries == 5 {
			return err
		}
	}
}

func (n *node) tryReplicate(ctx context.Context) error {
	h, err := n.replica.History(ctx)
	if err == nil && h.Newest == nil {
		err = n.replica.CheckUnused(ctx)
	}
	if err != nil {
		return err
	}
	if err := n.recoverCatalog(ctx, h); err != nil {
		return err
	}
	switch present := n.disk.present(); {
	case present && n.dir.Role == roleStandby && n.Force:
		if sum, err := dbfile.Checksum(n.Path); err != nil {
			return err
		} else if n.dir.Updating && sum != n.dir.Checksum {
			return refuse("%s is a torn standby: run without --force to restore it again", n.shown)
		}
	case present && n.dir.Role != roleStandby:
	case n.automatic && (present || h.Current != nil):
		return errChanged // only follow judges when a standby may take over
	case present || h.Current != nil:
		return n.restoreAndTakeOver(ctx, h)
	case n.dir.Role != "" && !n.Force:
		return refuse("%s is missing and %s is empty: check the URL, or give --force to start with an empty database", n.shown, n.replica.URL())
	default:
		n.Log.Info("no replica to restore, creating an empty database", "path", n.shown)
		if err := n.disk.setAside(datedLabel()); err != nil {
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
	defer s.copy.close()
	e, result, err := s.promote(ctx, promotionRequest{})
	if err != nil {
		return err
	}
	return s.runPromoted(ctx, e, result, func(Promotion) {})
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
		if n.automatic && e.marker.Database == "" && e.empty {
			return errEmptyFile
		}
		if e.marker.Database == "" && h.Current.Node == n.dir.Node {
			return refuse("%s has lost its _holdfast table or is another database: if a migration dropped the table, give --force once; otherwise move the file away to restore the replica", n.shown)
		}
		err := refuse("%s holds another database than %s: check the URL, or move the file away to restore that database", n.replica.URL(), n.shown)
		if e.marker.Database == "" {
			return classified{err, errForeign}
		}
		return err
	case otherURL:
		return refuse("%s was replicated to another URL than %s: check the URL, or give --force to replicate there from now on", n.shown, n.replica.URL())
	case superseded:
		n.joined.Store(true)
		if h.Current.Node == n.dir.Node {
			return refuse("%s is a stale copy, which is %w by this host's epoch %d: move it away to restore the replica, or give --force once to make it the newest state", n.shown, errSuperseded, h.Current.Number)
		}
		return n.supersededBy(h.Current)
	}
	if err := n.requireDown(ctx, h.Newest); err != nil {
		return err
	}
	// A standby is about to take over from a clean stop. Racing it would stop the application twice.
	age := time.Since(e.beat.Time)
	if justStopped := e.beat.Complete && age >= 0 && age < takeoverWait; n.automatic && justStopped && n.hasStandby() {
		wait.Sleep(ctx, takeoverWait-age)
		return errChanged
	}
	if v == truncated && n.Exec != "" && !n.disk.inUse() {
		n.Log.Warn("local file lost commits that the bucket has")
		if err := n.disk.setAside(datedLabel()); err != nil {
			return err
		}
		return errChanged
	}
	if v != admitted {
		switch err := n.adviseOn(v, n.disk.requireEqual(ctx, latest)); {
		case errors.Is(err, errUndated):
			return err
		case errors.Is(err, ErrRefused) && e.marker.Database != "":
			return classified{err, errStale}
		case err != nil:
			return err
		}
	}
	if err := n.disk.admitMembers(ctx, e); err != nil {
		return err
	}
	c := h.Current
	if lostIdentity := n.dir.Role == "" && c != nil && c.Host == n.dir.owner.Host; lostIdentity {
		_ = n.replica.ForgetHost(ctx, c.Node) // or this host would miss its former self as a standby
	}
	p, err := n.openPrimary(ctx)
	if err != nil {
		return err
	}
	defer p.writer.close()
	resumable := v == admitted && !n.Force && c != nil && c == h.Newest && c.Instance == n.dir.owner.Instance && latest.Epoch == c.Number && n.dir.Closing != c.Number
	// A delayed heartbeat of the last run must not understate how long the application may run.
	sameTerms := (e.beat.Promises != nil) == (n.PeerAddress != "") && (e.beat.Lease() == 0 || e.beat.Lease() >= p.keeper.Lease)
	if resumable && sameTerms && p.writer.pinWAL(c, latest.TXID, func() {}) {
		n.replica.ContinueAfter(c.Number, e.beat)
		return p.run(ctx, tenure{epoch: c, txid: latest.TXID, previous: e.beat, exits: e.beat.Exits})
	}
	if err := p.writer.prepareWrites(); err != nil { // an epoch can resume beside a console's transaction, but not begin
		return err
	}
	if c, err = n.nextEpoch(ctx, h, e.marker.Database, &e); err != nil {
		return err
	}
	return p.run(ctx, tenure{epoch: c, exits: e.beat.Exits})
}

// gatherEvidence also returns the latest point, which is zero if the replica cannot be restored.
func (n *node) gatherEvidence(ctx context.Context, h replica.History) (e evidence, latest replica.Point, err error) {
	e = evidence{current: h.Current, node: n.dir.Node, force: n.Force}
	if h.Current != nil {
		if e.beat, err = n.replica.Heartbeat(ctx, h.Current); err != nil {
			return e, latest, err
		}
		if latest, err = n.replica.Resolve(ctx, h.Current, time.Time{}); errors.Is(err, replica.ErrEmpty) || errors.Is(err, replica.ErrDamaged) {
			if latest = (replica.Point{}); h.Current.Node == n.dir.Node && (e.beat.TXID > 0 || errors.Is(err, replica.ErrDamaged)) {
				n.notices.foundDamageAtStart(err)
			}
		} else if err != nil {
			return e, latest, err
		}
		if e.beat.State == replica.Starting && h.Current.Node != n.dir.Node { // a promotion that failed late replaces nobody
			writer, beat, err := n.replica.LastWriter(ctx, h.Current)
			if err != nil {
				return e, latest, err
			}
			if writer.Node == n.dir.Node && writer.Number == latest.Epoch {
				e.current, e.beat = writer, beat
			}
		}
		e.uploaded = dbfile.PositionOf(latest.Header)
	}
	err = n.disk.inspect(ctx, &e)
	return e, latest, err
}

// requireDown watches the heartbeat of e until it has expired, and fails if the owner is running.
// It waits for an owner that is starting or stopping, and then returns errChanged.
func (n *node) requireDown(ctx context.Context, e *replica.Epoch) error {
	if e == nil || e.Instance == n.dir.owner.Instance { // we hold that instance's lock
		return nil
	}
	beat, err := n.replica.Heartbeat(ctx, e)
	var changed error
	for since := time.Now(); err == nil && beat.Alive() && time.Since(since) < beat.Timeout(); {
		if !wait.Sleep(ctx, claimPoll) {
			return ctx.Err()
		}
		last := beat
		if beat, err = n.replica.Heartbeat(ctx, e); err != nil || beat.Stamp() == last.Stamp() {
			continue
		}
		if beat.State == replica.Running {
			return refuse("%s holds epoch %d of %s and %w: to replace it, let `holdfast sqlite follow` catch up with that epoch, then promote", e.Host, e.Number, n.replica.URL(), errRunning)
		}
		if changed == nil && beat.State != replica.Stopped {
			n.Log.Info("waiting for another primary", "host", e.Host, "state", beat.State)
		}
		since, changed = time.Now(), errChanged
	}
	return cmp.Or(err, changed)
}

// claim takes the next epoch and holds it until settle is called. Unless it
// was started, settle abandons it, so that the old primary can continue.
func (n *node) claim(ctx context.Context, h replica.History, database string) (e *replica.Epoch, settle func(), err error) {
	promiseAgain := n.observer.Withhold()
	if e, err = n.replica.Claim(ctx, h, database, n.dir.owner); err != nil {
		promiseAgain()
		return nil, nil, err
	}
	n.claims++
	release := n.replica.HoldClaim(ctx, e)
	return e, func() {
		if release(); !e.Started.IsZero() {
			n.observer.Started(e.Number)
			promiseAgain()
			return
		}
		promiseAgain()
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestTimeout)
		defer cancel()
		_ = n.replica.Abandon(ctx, e) // otherwise the claim times out
	}, nil
}

// nextEpoch claims and starts an epoch for the local file. judged is what the
// file was compared with, or nil if we are the running primary.
func (n *node) nextEpoch(ctx context.Context, h replica.History, database string, judged *evidence) (*replica.Epoch, error) {
	e, settle, err := n.claim(ctx, h, database)
	if err != nil {
		return nil, err
	}
	defer settle()
	claimed := n.clock()
	// Until the claim, another host could still start or resume an epoch.
	now, err := n.replica.History(ctx)
	if err != nil {
		return nil, err
	}
	if now.Current == nil {
		return e, n.replica.Start(ctx, e, nil)
	}
	if h.Current == nil || now.Current.Number != h.Current.Number {
		return nil, errChanged
	}
	if judged != nil {
		if err := n.confirmEvidence(ctx, e, now.Current, judged, claimed); err != nil {
			return nil, err
		}
	}
	parent, err := n.replica.End(ctx, h.Current.Number)
	if err != nil {
		return nil, err
	}
	e.Forced = n.Force && judged != nil
	return e, n.replica.Start(ctx, e, &parent)
}

// confirmEvidence waits for the last writer to be fenced, and checks that nothing was written since the file was judged.
func (n *node) confirmEvidence(ctx context.Context, claim, current *replica.Epoch, judged *evidence, claimed failover.Instant) error {
	writer, _, err := n.replica.LastWriter(ctx, current)
	if err != nil {
		return err
	}
	if last, verdict, err := n.awaitHandover(ctx, claim, writer, claimed, nil); err != nil {
		return err
	} else if n.automatic && last.Promises != nil && verdict != failover.Safe {
		return fmt.Errorf("other hosts may still keep the application on %s running: if it is down, start this host once with `holdfast sqlite replicate`", writer.Host)
	}
	beat, err := n.replica.Heartbeat(ctx, judged.current)
	if err == nil && (beat.Revision != judged.beat.Revision || beat.TXID != judged.beat.TXID || writer.Number > judged.current.Number) {
		err = errChanged
	}
	return err
}
