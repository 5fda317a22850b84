package replicator

import (
	"bytes"
	"context"
	"log/slog"
	"path/filepath"
	"testing"
	"time"

	"github.com/superfly/ltx"

	"github.com/holdfast-db/holdfast/internal/infra/bucket"
	"github.com/holdfast-db/holdfast/internal/sqlite/dbfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/host"
	"github.com/holdfast-db/holdfast/internal/sqlite/localfile"
	"github.com/holdfast-db/holdfast/internal/sqlite/replica"
	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
)

func check(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// streamOf returns the stream of a single file in epoch 1, whose jobs do not run.
func streamOf(r *replica.Replica, txid uint64) *stream {
	h := &host.Host{Settings: host.Settings{MaxLag: 250*time.Millisecond + host.LagMargin}, Owner: &localfile.Owner{File: &localfile.File{Replica: r}}}
	set := &Set{Config: Config{Host: h, Primary: Primary{BucketErr: func() error { return nil }, IsPaused: func() bool { return false }, Changed: func() {}, Active: func() {}}}}
	s := (&Replicator{set: set, file: h.File}).newStream(&replica.Epoch{Number: 1}, 1)
	s.remote.count.ReadBack = txid
	return s
}

// An upload of the killed Litestream may arrive after the next epoch's parent was fixed.
func TestUploadsDoNotCountDuringAChangeOfEpoch(t *testing.T) {
	r, err := replica.Open(t.Context(), bucket.Options{URL: "file://" + t.TempDir()})
	check(t, err)
	var upload bytes.Buffer
	enc, err := ltx.NewEncoder(&upload)
	check(t, err)
	check(t, enc.EncodeHeader(ltx.Header{Version: ltx.Version, Flags: ltx.HeaderFlagNoChecksum, PageSize: 4096, Commit: 1, MinTXID: 2, MaxTXID: 2}))
	check(t, enc.EncodePage(ltx.PageHeader{Pgno: 1}, make([]byte, 4096)))
	check(t, enc.Close())
	check(t, r.Put(t.Context(), r.Increment(replica.Position{Epoch: 1, TXID: 2}).Key, &upload))

	for leaving, want := range map[bool]uint64{false: 2, true: 1} {
		s := streamOf(r, 1)
		s.remote.uploading, s.remote.count.Closed = true, leaving
		if confirmed := s.verifyNext(t.Context()); s.position() != want || confirmed == leaving {
			t.Errorf("leaving=%t: confirmed=%t, and replicated through transaction %d, want %d", leaving, confirmed, s.position(), want)
		}
	}
}

// A commit becomes visible after its last write, without another event. The kernel does not show this process its own write lock.
func TestDatabaseStaysAwakeDuringItsOwnCommit(t *testing.T) {
	s := streamOf(nil, 1)
	r := s.replicator
	r.file.Path = filepath.Join(t.TempDir(), "app.db")
	var err error
	r.db, err = dbfile.Open(t.Context(), r.file.Path)
	check(t, err)
	defer r.db.Close()
	check(t, r.db.PrepareWrites())
	r.set.watcher = newWatcher(slog.New(slog.DiscardHandler))
	defer r.set.watcher.close()
	for range 100 {
		stop := routine.Background(t.Context(), func(ctx context.Context) {
			for ctx.Err() == nil {
				r.set.watcher.catchUp()
				if !s.isAsleep() && s.sample() {
					s.fallAsleep()
				}
			}
		})
		err := r.db.Mark("database", 1)
		stop()
		check(t, err)
		r.set.watcher.catchUp()
		if wal, _ := r.db.WAL(); s.isAsleep() && s.tracker.end != wal {
			t.Fatalf("it sleeps at %+v, and the WAL ends at %+v", s.tracker.end, wal)
		}
	}
}
