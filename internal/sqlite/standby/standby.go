// Package standby keeps a host's files up to date with the bucket, and promotes them.
package standby

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/sqlite/commitlog"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/health"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/primary"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/role"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sqlite/shipping"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
	"github.com/holdfast-db/holdfast/internal/sys/pulse"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const maxRetryWait = time.Minute

// Standby keeps a readable copy of the database. Only health and the link run on other goroutines.
type Standby struct {
	*host.Host
	promotions <-chan Request
	copy       host.StandbyCopy
	promoted   func()          // called when the file becomes the primary's; may be nil
	tenure     primary.Tenure  // of the promotion that has ended the role
	limit      uint64          // the last TXID of the file's epoch that is part of the history
	surveyed   time.Time       // when the epochs were last read, or known to be unchanged
	listed     time.Time       // the same, but a steady primary does not move it
	known      replica.History // of the last survey, if the poll since then has succeeded
	attempts   int             // of automatic promotions since the primary was last alive
	restores   int             // failed in a row

	deferred time.Time // since when it has left a promotion to fitter standbys
	tended   time.Time // when tendSilence last read the succession

	checks checks

	told     *commitlog.Disagreement // the last one
	stored   string                  // the ID of the log that it has put into the bucket
	suspects atomic.Bool             // the link says that the primary is dead

	logTail
	report
}

// logTail is the commit log of a promotion that is under way.
type logTail struct {
	log      *commitlog.Contents
	tail     localfile.Tail // what the file lacks of that
	keepsLog bool           // this host's log could not be verified, and the promotion goes on
}

// report is what other goroutines may know of the standby.
type report struct {
	mu         sync.Mutex
	position   replica.Position
	ready      bool
	current    time.Time // when the file last had everything that the bucket had
	failure    error
	unfit      error // why it could not be the primary
	unwritable bool  // its disk is
	assessed   time.Time
	barred     error          // what a takeover from the silent primary would lose
	judged     time.Time      // when it last read the succession
	unnamed    shipping.State // the link at that time, unless the bucket called its log current

	claimed uint64 // the epoch of a promotion that is under way
}

// New opens nothing yet. The caller must call Close.
func New(n *host.Host) *Standby {
	s := &Standby{Host: n, position: n.Dir.Position, current: time.Now()}
	s.copy = n.Disk.OpenCopy(s.markUnready)
	n.Upstream.Record(host.PrimaryView{Read: time.Now()})
	return s
}

// Close closes the files.
func (s *Standby) Close() {
	s.Receiver.Close()
	s.closeLog()
	s.copy.Close()
}

func (s *Standby) update(change func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change()
}

// Run runs a standby until it is promoted, and then returns how the primary begins.
func Run(ctx context.Context, n *host.Host, promotions <-chan Request) (primary.Tenure, role.Outcome) {
	s := New(n)
	defer s.Close()
	s.promotions = promotions
	outcome := s.run(ctx)
	return s.tenure, outcome
}

func (s *Standby) run(ctx context.Context) role.Outcome {
	n := s.Host
	if _, err := s.history(ctx); err != nil { // wrong credentials are an error now, and an alarm later
		return role.Fail(err)
	}
	n.Stretched = 0
	if reports, _ := n.Replica.Reports(ctx, []string{n.Dir.Node}); len(reports) > 0 && reports[0].Newcomer { // it was restarted while it waited
		n.Newcomer.Store(true)
	}
	n.ReportHealth(s.health)
	n.Log.Info("following", "url", n.Replica.URL(), "path", n.Shown)
	advice, stopWatching := make(chan failover.Advice, 1), func() {}
	if n.Automatic {
		stopWatching = routine.Background(ctx, func(ctx context.Context) {
			advise := func(a failover.Advice) { routine.Offer(advice, a) }
			defer routine.Background(ctx, func(ctx context.Context) { s.watchLink(ctx, advise) })()
			n.Observer.Run(ctx, n.PrimaryIsSteady, advise)
		})
	}
	defer stopWatching()
	s.promoted = stopWatching
	n.Receiver.Fence() // it may have resumed its session
	n.Receiver.Peer = shipping.Peer{Dial: n.Dial, Node: n.Dir.Node, Rank: s.rank, Primary: func() *replica.Link { return n.Upstream.View().Link }}
	for {
		n.Receiver.Start(ctx) // again after a promotion that has failed
		began := time.Now()
		err := s.poll(ctx)
		if err == nil {
			err = s.compare(ctx)
		}
		s.tellDispute()
		if err == nil {
			err = s.tendSilence(ctx)
		}
		if errors.Is(err, errkind.ErrRefused) {
			return role.Fail(err)
		}
		s.record(began, err)
		if errors.Is(n.Disk.Writable(), statedir.ErrLost) {
			return role.Outcome{Event: role.StateLost, Err: statedir.ErrLost}
		}
		if n.Receiver.State().Copied {
			return role.Outcome{Event: role.StateCopied, Err: host.ErrCopied}
		}
		s.assess(ctx)
		pause := n.Interval - time.Since(began)
		if _, steady := n.Receiver.Steady(); steady && pause > failover.PingPeriod { // it wakes up for the pings anyway
			pause = time.Until(time.Now().Add(pause).Truncate(failover.PingPeriod))
		}
		if err != nil {
			s.known = replica.History{}
			s.surveyed, pause = time.Time{}, min(maxRetryWait, 500*time.Millisecond<<min(s.restores, 8))
		}
		if outcome := s.pause(ctx, pause, advice); outcome.Event != role.Done {
			return outcome
		}
	}
}

// pause waits for d, and serves the promotions that are asked for meanwhile. Any outcome but role.Done ends the role.
func (s *Standby) pause(ctx context.Context, d time.Duration, advice <-chan failover.Advice) role.Outcome {
	if d <= 0 { // a standby that is always behind must still take requests
		d = time.Millisecond
	}
	for end := time.After(d); ; {
		select {
		case <-ctx.Done():
			return role.Outcome{Event: role.Stopped}
		case <-end:
			return role.Outcome{}
		case <-time.After(pulse.Next(time.Now(), 2*host.ReportPoll)):
			s.assess(ctx)
		case request := <-s.promotions:
			outcome, _ := s.servePromotion(ctx, request) // the caller has the error
			return outcome
		case a := <-advice:
			if !s.copy.Usable() || s.restores > 0 || !s.mayBeDue() || a == failover.Claim && s.defers() {
				continue
			}
			if a == failover.Prepare {
				_ = s.verifyOnce(ctx) // the promotion reports a failure
			} else if outcome, err := s.servePromotion(ctx, Request{automatic: true, Reply: make(chan Reply, 1)}); outcome.Event != role.Done {
				return outcome
			} else if !errors.Is(err, errNotDue) {
				s.attempts++
				wait.Sleep(ctx, min(time.Second<<min(s.attempts/3, 6), maxRetryWait)) // each attempt may claim an epoch
				return role.Outcome{}
			}
		}
	}
}

// mayBeDue reports whether advice is worth requests. It is not while the primary streams, or just after a refusal.
func (s *Standby) mayBeDue() (due bool) {
	if s.suspects.Load() {
		return true
	}
	s.update(func() { due = s.barred == nil || time.Since(s.judged) > storeAfter })
	return due
}

// defers reports whether this standby leaves the promotion to others. One that lacks only
// the space for a snapshot or the program tries after a while, in case there is no other.
func (s *Standby) defers() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.deferred.IsZero() {
		s.deferred = time.Now()
	}
	return s.Disk.Writable() != nil || s.unfit != nil && !errors.Is(s.unfit, dbfile.ErrLocked) && time.Since(s.deferred) < 2*s.FenceAfter
}

// verifyOnce reads every page, unless that was just done.
func (s *Standby) verifyOnce(ctx context.Context) error {
	return s.copy.CheckFile(ctx, time.Since(s.copy.LastVerified()) > time.Minute)
}

func (s *Standby) record(began time.Time, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.position, s.failure = s.Dir.Position, err
	if err == nil {
		s.ready, s.current, s.restores = true, began, 0
	} else if errors.Is(err, localfile.ErrRestore) {
		s.restores++
	}
}

func (s *Standby) markClaimed(epoch uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.claimed = epoch
}

func (s *Standby) markUnready() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ready = false
}

func (s *Standby) health() health.Health {
	s.mu.Lock()
	defer s.mu.Unlock()
	lag, primary := time.Since(s.current), s.Upstream.View()
	h := health.Health{Role: replica.RoleStandby, Epoch: s.position.Epoch, TXID: s.position.TXID, Lag: lag.Seconds(), Ready: s.ready, Primary: primary.Owner.Host}
	h.WaitingFor, h.Restoring = s.waitingFor(), !s.ready && s.failure == nil
	if lag > s.MaxLag && s.claimed == 0 {
		h.Raise(alarm.SQLiteStandbyStalled, fmt.Errorf("not up to date for %s: %w", lag.Round(time.Second), cmp.Or(s.failure, errors.New("still downloading"))))
	}
	for _, a := range primary.Alarms {
		if a.Name == alarm.SQLiteNoPrimary && !primary.Stopped && s.HearsPrimary() {
			a = replica.Alarm{Name: alarm.SQLiteBucket, Message: fmt.Sprintf("the primary on %s runs, but its heartbeats do not reach the bucket", primary.Owner.Host)}
			h.Relayed = true
		}
		if a.Name == alarm.SQLiteNoPrimary && s.barred != nil {
			a.Message += "; " + s.barred.Error()
		}
		h.Alarms = append(h.Alarms, a)
	}
	if lag > s.MaxLag && s.claimed > 0 && !h.Has(alarm.SQLiteNoPrimary) { // it does not poll during a promotion
		h.Raise(alarm.SQLiteNoPrimary, fmt.Errorf("this host has claimed epoch %d and is taking over", s.claimed))
	}
	link := s.Receiver.State()
	h.Synchronous, h.Spare = link.Current, link.Spare != "" && s.blocker() == nil
	if err := cmp.Or(s.blocker(), s.linkBlocker()); err != nil {
		h.FailoverReason = err.Error()
	}
	h.FailoverReady = h.FailoverReason == ""
	return h
}
