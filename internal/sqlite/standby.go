package sqlite

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const (
	maxRetryWait = time.Minute
	unbounded    = math.MaxUint64
)

// standby keeps a readable copy of the database. Only health runs on other goroutines.
type standby struct {
	*node
	copy     standbyCopy
	promoted func()    // called when the file becomes the primary's; may be nil
	limit    uint64    // the last TXID of the file's epoch that is part of the history
	surveyed time.Time // when the epochs were last read
	attempts int       // of automatic promotions since the primary was last alive
	restores int       // failed in a row

	deferred time.Time // since when it has left a promotion to fitter standbys

	programsChecked time.Time
	programsErr     error

	mu       sync.Mutex
	position replica.Position
	ready    bool
	current  time.Time // when the file last had everything that the bucket had
	failure  error
	unfit    error // why it could not be the primary
	assessed time.Time

	claimed uint64 // the epoch of a promotion that is under way
}

func newStandby(n *node) *standby {
	s := &standby{node: n, position: n.dir.Position, current: time.Now()}
	s.copy = n.disk.openCopy(s.markUnready)
	n.upstream.record(primaryView{read: time.Now()})
	return s
}

// follow runs a standby, and the primary that a promotion turns it into.
func (n *node) follow(ctx context.Context) error {
	s := newStandby(n)
	defer s.copy.close()
	defer n.fit.Store(false)
	if _, err := s.history(ctx); err != nil { // wrong credentials are an error now, and an alarm later
		return err
	}
	n.stretched = 0
	n.reportHealth(s.health)
	n.Log.Info("following", "url", n.replica.URL(), "path", n.shown)
	advice, stopWatching := make(chan failover.Advice, 1), func() {}
	if n.automatic {
		stopWatching = background(ctx, func(ctx context.Context) { n.observer.Run(ctx, func(a failover.Advice) { offer(advice, a) }) })
	}
	defer stopWatching()
	s.promoted = stopWatching
	for {
		began := time.Now()
		err := s.poll(ctx)
		if errors.Is(err, ErrRefused) {
			return err
		}
		if s.record(began, err); errors.Is(n.disk.writable(), errStateLost) {
			return errStateLost
		}
		s.assess(ctx)
		pause := n.Interval - time.Since(began)
		if err != nil {
			s.surveyed, pause = time.Time{}, min(maxRetryWait, 500*time.Millisecond<<min(s.restores, 8))
		}
		if done, err := s.pause(ctx, pause, advice); done {
			return err
		}
	}
}

// pause waits for d, and serves the promotions that are asked for meanwhile. done says that the host is no longer a standby.
func (s *standby) pause(ctx context.Context, d time.Duration, advice <-chan failover.Advice) (done bool, err error) {
	if d <= 0 { // a standby that is always behind must still take requests
		d = time.Millisecond
	}
	for end, check := time.After(d), time.Tick(reportPoll); ; {
		select {
		case <-ctx.Done():
			return true, nil
		case <-end:
			return false, nil
		case <-check:
			s.assess(ctx)
		case request := <-s.promotions:
			return s.servePromotion(ctx, request)
		case a := <-advice:
			if !s.copy.usable() || s.restores > 0 || a == failover.Claim && s.defers() {
				continue
			}
			if a == failover.Prepare {
				_ = s.verifyOnce(ctx) // the promotion reports a failure
			} else if done, err := s.servePromotion(ctx, promotionRequest{automatic: true, reply: make(chan promotionReply, 1)}); done {
				return true, err
			} else if !errors.Is(err, errNotDue) {
				s.attempts++
				wait.Sleep(ctx, min(time.Second<<min(s.attempts/3, 6), maxRetryWait)) // each attempt may claim an epoch
				return false, nil
			}
		}
	}
}

// defers reports whether this standby leaves the promotion to others. One that lacks only
// the space for a snapshot or the program tries after a while, in case there is no other.
func (s *standby) defers() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.deferred.IsZero() {
		s.deferred = time.Now()
	}
	return s.disk.writable() != nil || s.unfit != nil && !errors.Is(s.unfit, dbfile.ErrLocked) && time.Since(s.deferred) < 2*s.FenceAfter
}

// verifyOnce reads every page, unless that was just done.
func (s *standby) verifyOnce(ctx context.Context) error {
	return s.copy.checkFile(ctx, time.Since(s.copy.lastVerified()) > time.Minute)
}

func (s *standby) record(began time.Time, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.position, s.failure = s.dir.Position, err; err == nil {
		s.ready, s.current, s.restores = true, began, 0
	} else if errors.Is(err, errRestore) {
		s.restores++
	}
}

func (s *standby) markClaimed(epoch uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.claimed = epoch
}

func (s *standby) markUnready() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ready = false
}

func (s *standby) health() Health {
	s.mu.Lock()
	defer s.mu.Unlock()
	lag, primary := time.Since(s.current), s.upstream.view()
	h := Health{Role: roleStandby, Epoch: s.position.Epoch, TXID: s.position.TXID, Lag: lag.Seconds(), ready: s.ready, primary: primary.owner.Host}
	h.WaitingFor, h.restoring = s.waitingFor(), !s.ready && s.failure == nil
	if lag > s.MaxLag && s.claimed == 0 {
		h.raise(replica.AlarmStandby, fmt.Errorf("not up to date for %s: %w", lag.Round(time.Second), cmp.Or(s.failure, errors.New("still downloading"))))
	}
	for _, a := range primary.alarms {
		if a.Name == replica.AlarmNoPrimary && !primary.stopped && s.hearsPrimary() {
			a = replica.Alarm{Name: replica.AlarmBucket, Message: fmt.Sprintf("the primary on %s runs, but its heartbeats do not reach the bucket", primary.owner.Host)}
			h.relayed = true
		}
		h.Alarms = append(h.Alarms, a)
	}
	if lag > s.MaxLag && s.claimed > 0 && !h.has(replica.AlarmNoPrimary) { // it does not poll during a promotion
		h.raise(replica.AlarmNoPrimary, fmt.Errorf("this host has claimed epoch %d and is taking over", s.claimed))
	}
	if err := s.blocker(); err != nil {
		h.FailoverReason = err.Error()
	}
	h.FailoverReady = h.FailoverReason == ""
	return h
}

// history reads the epochs and checks that they are of this standby's database.
func (s *standby) history(ctx context.Context) (replica.History, error) {
	h, err := s.replica.History(ctx)
	if err != nil || h.Newest == nil || !s.disk.present() || s.dir.Role != roleStandby {
		return h, err
	}
	// A plain Litestream replica has no ID, so its URL stands in.
	if id := s.dir.Database; id != "" && id != h.Newest.Database || id == "" && s.dir.Source.URL != s.Bucket.URL {
		return h, refuse("%s holds another database than the standby %s: check the URL, or move the file away", s.replica.URL(), s.shown)
	}
	return h, nil
}

// poll fetches the next increments by name, which needs no listing. Less often it surveys the bucket.
func (s *standby) poll(ctx context.Context) error {
	if err := s.copy.checkFile(ctx, false); err != nil {
		return err
	}
	if s.copy.usable() && time.Since(s.surveyed) < s.timing().survey-s.Interval/2 {
		if err := s.copy.advance(ctx, s.limit); !errors.Is(err, errGap) {
			return err
		}
	}
	return s.survey(ctx)
}

// survey notices a new epoch, a gap and a silent primary.
func (s *standby) survey(ctx context.Context) error {
	s.surveyed = time.Now()
	h, err := s.history(ctx)
	if err != nil {
		return err
	}
	if h.Current != nil {
		s.joined.Store(true)
		beat, err := s.readPrimary(ctx, h.Current, s.surveyed)
		if err != nil {
			return err
		}
		if beat.Alive() && time.Since(beat.Time) < beat.Timeout()/2 {
			s.deferred = time.Time{}
		}
		if beat.Alive() {
			s.attempts = 0
		}
		if s.copy.usable() && h.Current.Number == s.dir.Position.Epoch {
			if done, err := s.advanceToEnd(ctx, beat); done || err != nil {
				return err
			}
		}
	}
	_, err = s.catchUp(ctx, h)
	return err
}

// advanceToEnd reports whether increments alone reach the end of the current epoch.
func (s *standby) advanceToEnd(ctx context.Context, beat replica.Heartbeat) (bool, error) {
	s.limit = unbounded
	end, limit := beat.TXID, s.limit
	if !beat.Alive() { // a running primary's heartbeat reveals a gap, and costs less than a listing
		files, err := s.replica.Increments(ctx, s.dir.Position)
		if err != nil {
			return false, err
		}
		for _, f := range files {
			end = max(end, f.Max)
		}
		limit = end
	}
	if err := s.copy.advance(ctx, limit); errors.Is(err, errGap) {
		return false, nil
	} else if err != nil {
		return false, err
	}
	return s.dir.Position.TXID >= end, nil
}

// catchUp brings the file to exactly the latest point of the history.
func (s *standby) catchUp(ctx context.Context, h replica.History) (replica.Point, error) {
	target, err := s.replica.Resolve(ctx, h.Current, time.Time{})
	if errors.Is(err, replica.ErrDamaged) {
		return s.catchUpDespite(ctx, h.Current, err)
	} else if err != nil {
		return target, err
	}
	if s.limit = target.TXID; target.Epoch == h.Current.Number {
		s.limit = unbounded
	}
	if at := s.dir.Position; s.copy.usable() {
		if at.Epoch > target.Epoch || at.Epoch == h.Current.Number && at.TXID > target.TXID {
			return target, fmt.Errorf("%w: it is older than this standby; `holdfast sqlite replicate --force` continues from the standby's file", replica.ErrDamaged)
		}
		if err := s.enterEpoch(ctx, target.Epoch); err != nil && !errors.Is(err, errGap) {
			return target, err
		}
		if s.dir.Position.Epoch == target.Epoch {
			err := s.copy.advance(ctx, target.TXID)
			if s.dir.Position == target.Position || err != nil && !errors.Is(err, errGap) {
				return target, err
			}
			s.Log.Warn("standby cannot continue, restoring again", "txid", s.dir.Position.TXID, "error", cmp.Or(err, errGap))
		}
	}
	s.restores++
	if err := s.copy.restore(ctx, h.Current.Database, target); err != nil {
		return target, err
	}
	s.restores = 0
	return target, nil
}

// enterEpoch moves the file into a later epoch, if that rests on its own. Otherwise the file stays short of it.
func (s *standby) enterEpoch(ctx context.Context, epoch uint64) error {
	route, err := s.replica.Route(ctx, replica.Base{Position: s.dir.Position}, replica.Base{Position: replica.Position{Epoch: epoch}})
	if err != nil {
		return err
	}
	for _, next := range route {
		if err := s.copy.advance(ctx, next.TXID); err != nil || s.dir.Position.TXID != next.TXID {
			return err
		}
		if err := s.copy.enter(next.Epoch); err != nil {
			return err
		}
		s.Log.Info("continuing in the next epoch", "epoch", next.Epoch, "txid", next.TXID)
	}
	return nil
}

// catchUpDespite reaches the end of an epoch whose damage is in files that the standby no longer needs.
func (s *standby) catchUpDespite(ctx context.Context, e *replica.Epoch, damage error) (p replica.Point, err error) {
	if !s.copy.usable() || s.dir.Position.Epoch != e.Number {
		return p, damage
	}
	beat, err := s.replica.Heartbeat(ctx, e)
	if err != nil {
		return p, err
	}
	if p.Position, err = s.replica.End(ctx, e.Number); err != nil {
		return p, err
	}
	p.TXID = max(p.TXID, beat.TXID, s.dir.Position.TXID)
	if err := s.copy.advance(ctx, p.TXID); err != nil || s.dir.Position != p.Position {
		return p, errors.Join(damage, err)
	}
	p.Header.Timestamp = beat.Through.UnixMilli()
	return p, nil
}
