// Package logs reads the logs of a member's agent and Postgres, and merges logs by time.
package logs

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"
)

// Entry is one message, which may have several lines.
type Entry struct {
	Time   time.Time `json:"time"`
	Node   string    `json:"node"`
	Source string    `json:"source"` // "agent" or "postgres"
	Text   string    `json:"text"`
}

// IsMark reports whether e is no message, but says that all earlier ones have been sent.
func (e Entry) IsMark() bool { return e.Source == "" }

func (e Entry) String() string {
	return fmt.Sprintf("%s %s %-8s %s", e.Time.Local().Format("2006-01-02 15:04:05.000"), e.Node, e.Source, e.Text)
}

// Source sends the entries of one log in order. One that follows its log sends a mark after those that were there.
type Source func(ctx context.Context, send func(Entry)) error

// followInterval is how long new entries wait for earlier ones from other sources.
const followInterval = 500 * time.Millisecond

// Merge writes the entries of all sources by time, until they have ended. It begins when each has
// ended or sent its mark, and then writes a mark too. A source that fails does not stop the others.
func Merge(ctx context.Context, sources []Source, write func(Entry) error, failed func(error)) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var mu sync.Mutex
	var held []Entry
	var caughtUp, running sync.WaitGroup
	for _, source := range sources {
		caughtUp.Add(1)
		mark := sync.OnceFunc(caughtUp.Done)
		running.Go(func() {
			defer mark()
			err := source(ctx, func(e Entry) {
				if e.IsMark() {
					mark()
					return
				}
				mu.Lock()
				defer mu.Unlock()
				held = append(held, e)
			})
			mu.Lock()
			defer mu.Unlock()
			if err != nil && ctx.Err() == nil {
				failed(err)
			}
		})
	}
	ended := make(chan struct{})
	go func() {
		running.Wait()
		close(ended)
	}()
	flush := func(last ...Entry) error {
		mu.Lock()
		batch := held
		held = nil
		mu.Unlock()
		slices.SortStableFunc(batch, func(a, b Entry) int { return a.Time.Compare(b.Time) })
		for _, e := range append(batch, last...) {
			if err := write(e); err != nil {
				return err
			}
		}
		return nil
	}
	caughtUp.Wait()
	err := flush(Entry{})
	for err == nil {
		select {
		case <-ended:
			return flush()
		case <-time.After(followInterval):
			err = flush()
		}
	}
	return err
}

// Decode sends the entries of a stream of JSON lines.
func Decode(r io.Reader, send func(Entry)) error {
	for decoder := json.NewDecoder(bufio.NewReader(r)); decoder.More(); {
		var e Entry
		if err := decoder.Decode(&e); err != nil {
			return err
		}
		send(e)
	}
	return nil
}
