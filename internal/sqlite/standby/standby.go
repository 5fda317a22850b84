// Package standby keeps a host's files up to date with the bucket, and promotes them.
package standby

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
	"github.com/holdfast-db/holdfast/internal/sqlite/failover"
	"github.com/holdfast-db/holdfast/internal/sqlite/health"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sqlite/statedir"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

const maxRetryWait = time.Minute

// Standby keeps a readable copy of the database. Only health runs on other goroutines.
type Standby struct {
	*host.Host
	promotions <-chan Request
	copy       host.StandbyCopy
	promoted   func()          // called when the file becomes the primary's; may be nil
	limit      uint64          // the last TXID of the file's epoch that is part of the history
	surveyed   time.Time       // when the epochs were last read
	known      replica.History // of the last survey, if the poll since then has succeeded
	attempts   int             // of automatic promotions since the primary was last alive
	restores   int             // failed in a row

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

// New opens nothing yet. The caller must call Close.
func New(n *host.Host) *Standby {
	s := &Standby{Host: n, position: n.Dir.Position, current: time.Now()}
	s.copy = n.Disk.OpenCopy(s.markUnready)
	n.Upstream.Record(host.PrimaryView{Read: time.Now()})
	return s
}

// Close closes the files.
func (s *Standby) Close() { s.copy.Close() }

// Run runs a standby, and the primary that a promotion turns it into.
func Run(ctx context.Context, n *host.Host, promotions <-chan Request) error {
	s := New(n)
	defer s.Close()
	s.promotions = promotions
	defer n.Fit.Store(false)
	if _, err := s.history(ctx); err != nil { // wrong credentials are an error now, and an alarm later
		return err
	}
	n.Stretched = 0
	n.ReportHealth(s.health)
	n.Log.Info("following", "url", n.Replica.URL(), "path", n.Shown)
	advice, stopWatching := make(chan failover.Advice, 1), func() {}
	if n.Automatic {
		stopWatching = routine.Background(ctx, func(ctx context.Context) { n.Observer.Run(ctx, func(a failover.Advice) { routine.Offer(advice, a) }) })
	}
	defer stopWatching()
	s.promoted = stopWatching
	for {
		began := time.Now()
		err := s.poll(ctx)
		if errors.Is(err, errkind.ErrRefused) {
			return err
		}
		if s.record(began, err); errors.Is(n.Disk.Writable(), statedir.ErrLost) {
			return statedir.ErrLost
		}
		s.assess(ctx)
		pause := n.Interval - time.Since(began)
		if err != nil {
			s.known = replica.History{}
			s.surveyed, pause = time.Time{}, min(maxRetryWait, 500*time.Millisecond<<min(s.restores, 8))
		}
		if done, err := s.pause(ctx, pause, advice); done {
			return err
		}
	}
}

// pause waits for d, and serves the promotions that are asked for meanwhile. done says that the host is no longer a standby.
func (s *Standby) pause(ctx context.Context, d time.Duration, advice <-chan failover.Advice) (done bool, err error) {
	if d <= 0 { // a standby that is always behind must still take requests
		d = time.Millisecond
	}
	for end, check := time.After(d), time.Tick(host.ReportPoll); ; {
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
			if !s.copy.Usable() || s.restores > 0 || a == failover.Claim && s.defers() {
				continue
			}
			if a == failover.Prepare {
				_ = s.verifyOnce(ctx) // the promotion reports a failure
			} else if done, err := s.servePromotion(ctx, Request{automatic: true, Reply: make(chan Reply, 1)}); done {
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
	if s.position, s.failure = s.Dir.Position, err; err == nil {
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
		h.Raise(replica.AlarmStandby, fmt.Errorf("not up to date for %s: %w", lag.Round(time.Second), cmp.Or(s.failure, errors.New("still downloading"))))
	}
	for _, a := range primary.Alarms {
		if a.Name == replica.AlarmNoPrimary && !primary.Stopped && s.HearsPrimary() {
			a = replica.Alarm{Name: replica.AlarmBucket, Message: fmt.Sprintf("the primary on %s runs, but its heartbeats do not reach the bucket", primary.Owner.Host)}
			h.Relayed = true
		}
		h.Alarms = append(h.Alarms, a)
	}
	if lag > s.MaxLag && s.claimed > 0 && !h.Has(replica.AlarmNoPrimary) { // it does not poll during a promotion
		h.Raise(replica.AlarmNoPrimary, fmt.Errorf("this host has claimed epoch %d and is taking over", s.claimed))
	}
	if err := s.blocker(); err != nil {
		h.FailoverReason = err.Error()
	}
	h.FailoverReady = h.FailoverReason == ""
	return h
}
