package datadir

import (
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// TestDirectoryUnknown: a disk that hangs or fails says nothing about the directory.
// Taken for one that is gone, it would be copied anew over what may be the only copy.
func TestDirectoryUnknown(t *testing.T) { synctest.Test(t, testDirectoryUnknown) }

func testDirectoryUnknown(t *testing.T) {
	type answer struct {
		v   dirStatus
		err error
	}
	answers := make(chan answer)
	d := StatusCache{log: slog.New(slog.DiscardHandler), read: func() (dirStatus, error) { a := <-answers; return a.v, a.err }}
	look := func(a answer) {
		ended := d.refresh()
		answers <- a
		<-ended
	}
	first := d.refresh()
	if _, known := d.View(true); known {
		t.Fatal("a disk that has not answered is believed")
	}
	was, next := dirStatus{exists: true, incarnation: 7}, dirStatus{exists: true, incarnation: 8}
	answers <- answer{v: was}
	<-first
	see := func(want cluster.Incarnation) {
		t.Helper()
		if v, known := d.View(false); !known || !v.Exists || v.Incarnation != want {
			t.Fatalf("known %v: %+v, want incarnation %d", known, v, want)
		}
	}
	see(7)
	look(answer{err: errors.New("input/output error")})
	see(7)

	// A look is under way when another directory takes the place: it is not what
	// whoever put it there is told.
	d.refresh()
	done := make(chan struct{})
	go func() { d.AwaitFresh(t.Context()); close(done) }()
	synctest.Wait() // until it waits for the read that is under way
	answers <- answer{v: was}
	select {
	case <-done:
		t.Fatal("answered with a look that began before")
	case answers <- answer{v: next}:
	}
	<-done
	see(8)
}
