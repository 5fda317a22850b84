package sqlite

import (
	"context"
	"errors"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/plan"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Reasons why a file cannot become the primary now.
var (
	errSuperseded = errors.New("superseded")
	errRunning    = errors.New("is running")
	errEmptyFile  = errors.New("the file is empty")
	errChanged    = errors.New("another primary was active during the start: try again")
)

func (n *node) supersededBy(e *replica.Epoch) error {
	return refuse("%s is %w by epoch %d on %s. The file is now read-only, and has any commits that were not replicated; `holdfast sqlite follow --rejoin` keeps those in a copy, and makes this host a standby",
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
	if err := n.recoverLostCatalog(ctx, h); err != nil {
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
		if err := n.disk.moveAside(); err != nil {
			return err
		}
	}
	return n.replicateFile(ctx, h)
}

func (n *node) recoverLostCatalog(ctx context.Context, h replica.History) error {
	if n.Force {
		return nil
	}
	return n.recoverCatalog(ctx, h)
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
	if err := n.refuseStranger(v, e, h); err != nil {
		return err
	}
	if err := n.requireDown(ctx, h.Newest); err != nil {
		return err
	}
	// A standby is about to take over from a clean stop. Racing it would stop the application twice.
	age := time.Since(e.beat.Time)
	justStopped := e.beat.Complete && !e.beat.LeftWritable && age >= 0 && age < takeoverWait
	if n.automatic && justStopped && n.standbys() == plan.MayTakeOver {
		wait.Sleep(ctx, takeoverWait-age)
		return errChanged
	}
	if err := n.requireNewest(ctx, v, e, latest); err != nil {
		return err
	}
	c := h.Current
	if lostIdentity := n.dir.Role == "" && c != nil && c.Host == n.dir.owner.Host; lostIdentity {
		_ = n.replica.ForgetHost(ctx, c.Node) // or this host would miss its former self as a standby
	}
	p := n.newPrimary()
	defer p.close()
	resumable := v == admitted && !n.Force && c != nil && c == h.Newest && c.Instance == n.dir.owner.Instance && latest.Epoch == c.Number && n.dir.Closing != c.Number
	// A delayed heartbeat of the last run must not understate how long the application may run.
	sameTerms := (e.beat.Promises != nil) == (n.PeerAddress != "") && (e.beat.Lease() == 0 || e.beat.Lease() >= p.keeper.Lease)
	if resumable && sameTerms {
		t, resumes, err := p.tryResuming(ctx, tenure{epoch: c, txid: latest.TXID, previous: e.beat, exits: e.beat.Exits}, e.sealed)
		if err != nil {
			return err
		}
		if resumes {
			return p.run(ctx, t)
		}
	}
	return p.runNewEpoch(ctx, h, e)
}

// refuseStranger fails for a file that belongs to another database, another URL or an earlier primary.
func (n *node) refuseStranger(v verdict, e evidence, h replica.History) error {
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
		if n.dir.Role != rolePrimary { // a restored file, which stays its user's
			return refuse("%s is %w by epoch %d on %s: move it away to restore the replica, or give --force once to make it the newest state", n.shown, errSuperseded, h.Current.Number, h.Current.Host)
		}
		n.yield(false)
		return n.supersededBy(h.Current)
	}
	return nil
}

// requireNewest fails unless the files have everything that the bucket does. It returns errChanged once it has given a truncated one up.
func (n *node) requireNewest(ctx context.Context, v verdict, e evidence, latest replica.Point) error {
	if v == truncated && n.Exec != "" {
		n.Log.Warn("local file lost commits that the bucket has")
		if err := n.becomeStandby(ctx); err != nil {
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
	may := refuseStale
	if n.automatic {
		may = restoreStale
	} else if n.Exec != "" {
		may = restoreTruncated
	}
	return n.directory.admitMembers(ctx, e, may)
}

// tryResuming opens the file, and reports whether Litestream can continue t's epoch in it.
// A sealed file stays so until no other host can take over without waiting for this one.
func (p *primary) tryResuming(ctx context.Context, t tenure, sealed bool) (_ tenure, resumes bool, err error) {
	p.replica.ContinueAfter(t.epoch.Number, t.previous)
	if sealed {
		if err := p.announce(ctx, t); err != nil {
			return t, false, err
		}
		t.announced, t.previous.Sealed = true, false
	}
	if err := p.open(ctx, sealed); err != nil {
		return t, false, err
	}
	return t, p.writer.pinWAL(t.epoch, t.txid, func() {}), nil
}

// runNewEpoch runs the primary in a new epoch that begins with a snapshot of the admitted file.
func (p *primary) runNewEpoch(ctx context.Context, h replica.History, e evidence) error {
	prepare := func() error {
		if err := p.open(ctx, e.sealed); err != nil {
			return err
		}
		return p.writer.prepareWrites()
	}
	if !e.sealed { // an epoch can resume beside a console's transaction, but not begin
		if err := prepare(); err != nil {
			return err
		}
	}
	epoch, err := p.nextEpoch(ctx, h, e.marker.Database, &e)
	if err != nil {
		return err
	}
	if e.sealed {
		if err := prepare(); err != nil {
			return err
		}
	}
	return p.run(ctx, tenure{epoch: epoch, exits: e.beat.Exits})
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
