package sqlite

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
)

const (
	batchFiles   = 64
	maxIncrement = 128 << 20 // a larger one is left to a restore: decoding needs memory per page
	maxRetryWait = time.Minute
)

// errGap means that the increments in the bucket cannot bring the standby up to date.
var errGap = errors.New("the next increment is unusable")

// standby keeps a readable copy of the database. Only health runs on other goroutines.
type standby struct {
	*node
	file     *dbfile.Copy // nil until there is one
	torn     bool
	limit    uint64    // the last TXID of the file's epoch that is part of the history
	surveyed time.Time // when the epochs were last read
	restores int       // failed in a row

	mu       sync.Mutex
	position replica.Position
	ready    bool
	current  time.Time // when the file last had everything that the bucket had
	failure  error
	upstream []replica.Alarm
}

func newStandby(n *node) *standby {
	return &standby{node: n, position: n.dir.Position, current: time.Now()}
}

func (s *standby) close() {
	if s.file != nil {
		s.file.Close()
		s.file = nil
	}
}

// follow runs a standby, and the primary that a promotion turns it into.
func (n *node) follow(ctx context.Context) error {
	s := newStandby(n)
	defer s.close()
	if _, err := s.history(ctx); err != nil { // wrong credentials are an error now, and an alarm later
		return err
	}
	n.reportHealth(s.health)
	n.Log.Info("following", "url", n.replica.URL(), "path", n.Path)
	for {
		began := time.Now()
		err := s.poll(ctx)
		if errors.Is(err, ErrRefused) {
			return err
		}
		s.record(began, err)
		wait := n.Interval - time.Since(began)
		if err != nil {
			s.surveyed, wait = time.Time{}, min(maxRetryWait, 500*time.Millisecond<<min(s.restores, 8))
		}
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(wait):
		case request := <-n.promotions:
			if promoted, err := s.servePromotion(ctx, request); promoted {
				return err
			}
		}
	}
}

func (s *standby) record(began time.Time, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.position, s.failure = s.dir.Position, err; err == nil {
		s.ready, s.current = true, began
	}
}

func (s *standby) markUnready() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ready = false
}

func (s *standby) health() Health {
	s.mu.Lock()
	defer s.mu.Unlock()
	lag := time.Since(s.current)
	h := Health{Role: roleStandby, Epoch: s.position.Epoch, TXID: s.position.TXID, Lag: lag.Seconds(), ready: s.ready}
	if lag > s.MaxLag {
		h.raise(replica.AlarmStandby, fmt.Errorf("not up to date for %s: %w", lag.Round(time.Second), cmp.Or(s.failure, errors.New("still downloading"))))
	}
	h.Alarms = append(h.Alarms, s.upstream...)
	return h
}

// history reads the epochs and checks that they are of this standby's database.
func (s *standby) history(ctx context.Context) (replica.History, error) {
	h, err := s.replica.History(ctx)
	if err != nil || h.Newest == nil || !exists(s.Path) || s.dir.Role != roleStandby {
		return h, err
	}
	// A plain Litestream replica has no ID, so its URL stands in.
	if id := s.dir.Database; id != "" && id != h.Newest.Database || id == "" && s.dir.Source.URL != s.Bucket.URL {
		return h, refuse("%s holds another database than the standby %s: check the URL, or move the file away", s.replica.URL(), s.Path)
	}
	return h, nil
}

// poll fetches the next increments by name, which needs no listing. Less often it surveys the bucket.
func (s *standby) poll(ctx context.Context) error {
	if err := s.checkFile(false); err != nil {
		return err
	}
	if s.file != nil && !s.torn && time.Since(s.surveyed) < replica.HeartbeatInterval {
		if err := s.advance(ctx, s.limit); !errors.Is(err, errGap) {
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
		beat, err := s.replica.Heartbeat(ctx, h.Current)
		if err != nil {
			return err
		}
		s.mu.Lock()
		s.upstream = replica.PrimaryAlarms(h.Current, beat)
		s.mu.Unlock()
		if s.file != nil && !s.torn && h.Current.Number == s.dir.Position.Epoch {
			if done, err := s.advanceToEnd(ctx, beat.TXID); done || err != nil {
				return err
			}
		}
	}
	_, err = s.catchUp(ctx, h)
	return err
}

// advanceToEnd reports whether increments alone reach the end of the current epoch, which is at least end.
func (s *standby) advanceToEnd(ctx context.Context, end uint64) (bool, error) {
	s.limit = math.MaxUint64
	files, err := s.replica.Increments(ctx, s.dir.Position)
	if err != nil {
		return false, err
	}
	for _, f := range files {
		end = max(end, f.Max)
	}
	if err := s.advance(ctx, end); err != nil && !errors.Is(err, errGap) {
		return false, err
	}
	return s.dir.Position.TXID >= end, nil
}

// catchUp brings the file to exactly the latest point of the history.
func (s *standby) catchUp(ctx context.Context, h replica.History) (replica.Point, error) {
	target, err := s.replica.Resolve(ctx, h.Current, time.Time{})
	if err != nil {
		return target, err
	}
	if s.limit = target.TXID; target.Epoch == h.Current.Number {
		s.limit = math.MaxUint64
	}
	if at := s.dir.Position; s.file != nil && !s.torn {
		if at.Epoch > target.Epoch || at.Epoch == h.Current.Number && at.TXID > target.TXID {
			return target, fmt.Errorf("%w: it is older than this standby; `holdfast sqlite replicate --force` continues from the standby's file", replica.ErrDamaged)
		}
		if at.Epoch == target.Epoch {
			err := s.advance(ctx, target.TXID)
			if s.dir.Position == target.Position || err != nil && !errors.Is(err, errGap) {
				return target, err
			}
			s.Log.Warn("standby cannot continue, restoring again", "txid", s.dir.Position.TXID, "error", cmp.Or(err, errGap))
		}
	}
	s.restores++
	if err := s.restore(ctx, h.Current.Database, target); err != nil {
		return target, err
	}
	s.restores = 0
	return target, nil
}

// checkFile verifies every page if asked to, or if another program may have changed the file.
func (s *standby) checkFile(always bool) (err error) {
	if !always && s.file != nil && !s.file.Touched() && (s.torn || !s.dir.Updating) {
		return nil
	}
	s.close()
	if s.torn = false; !exists(s.Path) || s.dir.Role != roleStandby {
		return nil
	}
	if s.file, err = dbfile.OpenCopy(s.Path, s.dir.Checksum); err != nil {
		return err
	}
	intact, err := s.file.Intact()
	switch {
	case err != nil:
		s.close()
		return err
	case intact:
		return s.setUpdating(false)
	}
	s.markUnready()
	if s.torn = s.dir.Updating; s.torn {
		s.Log.Warn("standby is torn by an interrupted update, restoring again")
		return nil
	}
	s.Log.Error("standby was modified or damaged, restoring again; readers must open it read-only, and reconnect now")
	s.close()
	return s.setAside("modified") // one name, so that a stray writer cannot fill the disk with copies
}

func (s *standby) setUpdating(updating bool) error {
	next := s.dir.state
	if next.Updating, next.Source = updating, source(s.Bucket); next == s.dir.state {
		return nil
	}
	return s.dir.save(next)
}

// update changes the file between two saves of the state, so that a crash is noticed.
func (s *standby) update(next state, change func() error) error {
	if err := s.setUpdating(true); err != nil {
		return err
	}
	if err := change(); errors.Is(err, dbfile.ErrLocked) {
		return errors.Join(err, s.setUpdating(s.torn))
	} else if err != nil {
		return err
	}
	s.torn, next.Updating, next.Checksum = false, false, s.file.Sum
	return s.dir.save(next)
}

func (s *standby) restore(ctx context.Context, database string, p replica.Point) error {
	s.markUnready()
	return s.withRestored(ctx, p, func(file string) error {
		sum, err := dbfile.MakeCopy(file)
		if err := cmp.Or(err, s.checkFile(false)); err != nil {
			return err
		}
		next := state{Role: roleStandby, Source: source(s.Bucket), Database: database, Position: p.Position, Checksum: sum}
		if s.file != nil {
			return s.update(next, func() error { return s.file.Overwrite(file, sum) })
		}
		// A reader that came early may have created an empty file.
		if info, err := os.Stat(s.Path); err == nil && info.Size() == 0 {
			_ = os.Remove(s.Path)
		}
		if err := s.dir.save(next); err != nil {
			return err
		}
		s.dir.removeStaging()
		if err := s.install(file); err != nil {
			return err
		}
		return s.checkFile(true)
	})
}

// advance applies increments until it reaches limit or the next one does not exist.
func (s *standby) advance(ctx context.Context, limit uint64) error {
	for more := true; more; {
		var b batch
		next, err := s.dir.state, error(nil)
		for more && len(b.files) < batchFiles && b.size < maxIncrement {
			if more = next.Position.TXID < limit; more {
				err = s.download(ctx, &b, replica.Position{Epoch: next.Position.Epoch, TXID: next.Position.TXID + 1})
				more = err == nil
			}
			if more {
				next.Position.TXID++
			}
		}
		if len(b.files) > 0 {
			err = cmp.Or(s.update(next, func() error { return s.file.Apply(b.files) }), err)
		}
		_ = b.spool.Close()
		if err != nil && !errors.Is(err, bucket.ErrNotFound) {
			return err
		}
	}
	return nil
}

// batch is a run of verified increments in an unlinked file.
type batch struct {
	spool *os.File
	size  int64
	files []*io.SectionReader
}

// download adds the increment that leads to p, unless it is incomplete or damaged.
func (s *standby) download(ctx context.Context, b *batch, p replica.Position) error {
	key := s.replica.Increment(p).Key
	body, err := s.replica.Get(ctx, key)
	if err != nil {
		return err
	}
	defer func() { _ = body.Close() }()
	if b.spool == nil {
		if b.spool, err = os.Create(s.dir.path("spool")); err != nil {
			return err
		}
		_ = os.Remove(b.spool.Name())
	}
	size, err := io.Copy(b.spool, io.LimitReader(body, maxIncrement))
	if err != nil {
		return err
	}
	if size == maxIncrement {
		return fmt.Errorf("%w: %s is larger than %d MB", errGap, key, maxIncrement>>20)
	}
	file := io.NewSectionReader(b.spool, b.size, size)
	if err := dbfile.VerifyLTX(file, p.TXID); err != nil {
		return fmt.Errorf("%w: %s: %w", errGap, key, err)
	}
	b.files, b.size = append(b.files, file), b.size+size
	return nil
}
