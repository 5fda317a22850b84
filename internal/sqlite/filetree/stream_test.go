package filetree

import (
	"context"
	"io"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/commitlog"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// stream is a standby's commit log that gets the site's changes.
type stream struct {
	*site
	feed   *Feed
	dir    string
	stop   func()
	bytes  atomic.Int64
	before atomic.Pointer[func(*commitlog.Record)] // may delay each record of a file

	mu       sync.Mutex
	log      *commitlog.Log
	sequence uint64
}

func (s *site) stream() *stream {
	st := &stream{site: s, dir: filepath.Join(s.TempDir(), "log")}
	var err error
	st.log, err = commitlog.Create(st.dir, "id")
	s.check(err)
	s.Cleanup(st.log.Close)
	_, err = st.Append(&commitlog.Record{Header: commitlog.Header{Kind: commitlog.Mark}})
	s.check(err)
	st.feed, err = s.tracker.NewFeed(st)
	s.check(err)
	st.stop = routine.Background(s.Context(), func(ctx context.Context) { _ = st.feed.Run(ctx) }) // Await reports a failure
	s.Cleanup(st.stop)
	return st
}

func (st *stream) Append(r *commitlog.Record) (uint64, error) {
	st.mu.Lock()
	defer st.mu.Unlock()
	st.sequence++
	r.Sequence = st.sequence
	st.bytes.Add(int64(len(r.Data)))
	return r.Sequence, st.log.Append(r.Header, r.Encode("id"))
}

func (st *stream) AppendBehind(r *commitlog.Record, _ bool) (uint64, error) {
	if before := st.before.Load(); before != nil {
		(*before)(r)
	}
	return st.Append(r)
}

func (st *stream) Sent() uint64 {
	st.mu.Lock()
	defer st.mu.Unlock()
	return st.sequence
}

func (s *site) until(what string, done func() bool) {
	s.Helper()
	ctx, cancel := context.WithTimeout(s.Context(), time.Minute)
	defer cancel()
	if wait.Until(ctx, time.Millisecond, done) != nil {
		s.Fatal("waiting until ", what)
	}
}

// await is Feed.Await without its limit, which a busy machine may exceed. It leaves out the files with these names.
func (st *stream) await(slow ...string) {
	st.Helper()
	if st.feed == nil {
		return
	}
	st.check(st.feed.Await())
	st.until("the stream has the files", func() (done bool) {
		st.tracker.update(func() {
			s := st.feed.sink
			done = s.noticed <= s.cutThrough && s.telling == nil && s.concluded == s.cutThrough
			for _, it := range s.queue {
				done = done && (it.state == unread || it.isHeld || it.reach == nowhere || slices.Contains(slow, it.Name))
			}
		})
		return done
	})
}

// promote ends the stream, and applies it to a mirror. It returns the files that the promotion names.
func (st *stream) promote(m *Mirror, deletes bool) (lacking []string) {
	st.await()
	st.stop()
	return st.replay(m, deletes)
}

// replay applies what the log has now.
func (st *stream) replay(m *Mirror, deletes bool) (lacking []string) {
	st.mu.Lock()
	log, err := commitlog.Open(st.dir, "id")
	st.mu.Unlock()
	st.check(err)
	defer log.Close()
	logged, err := log.FilesAfter(commitlog.Latest)
	st.check(err)
	tail, err := m.Journal.ReadTail(logged)
	st.check(err)
	if !deletes {
		tail.TakeBack(m.Journal, 0)
	}
	_, failed, err := m.Replay(st.Context(), tail)
	st.check(err)
	return append(Names(tail.Lacks(m.Journal, nil)), failed...)
}

// blockedPuts calls before ahead of each upload.
type blockedPuts struct {
	bucket.Bucket
	before func()
}

func (b blockedPuts) Put(ctx context.Context, key string, body io.Reader) error {
	b.before()
	return b.Bucket.Put(ctx, key, body)
}
