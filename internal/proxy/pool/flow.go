package pool

import "sync"

// flow makes sure that none of a client's messages is inside PgBouncer when that takes the client's
// slot away. PgBouncer would send the rest of a pipeline elsewhere, or break the slot if a failed
// COPY's data is still arriving.
type flow struct {
	mu      sync.Mutex
	changed sync.Cond

	requests, data int  // on their way to the slot
	expectsData    bool // a request is unanswered, so it may be a COPY
	releasing      bool // until PgBouncer has passed on the last ReadyForQuery
	ended          bool
}

// isData reports whether Postgres ignores such a message when it is idle.
func isData(kind byte) bool { return kind == 'd' || kind == 'c' || kind == 'f' || kind == 'H' }

func (f *flow) update(change func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change()
	f.changed.Broadcast()
}

// send reports whether a message is to go to PgBouncer. It calls flush before it waits.
func (f *flow) send(kind byte, flush func() error) bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.releasing {
		f.mu.Unlock()
		_ = flush()
		f.mu.Lock()
	}
	for f.releasing && !f.ended {
		f.changed.Wait()
	}
	switch {
	case !isData(kind):
		f.requests, f.expectsData = f.requests+1, true
	case f.expectsData:
		f.data++
	default:
		return false
	}
	return true
}

// idle reports whether each of the client's requests has been answered.
func (f *flow) idle() bool {
	f.mu.Lock()
	defer f.mu.Unlock()
	return !f.expectsData && !f.releasing
}

func (f *flow) requestArrived() { f.update(func() { f.requests-- }) }
func (f *flow) dataArrived()    { f.update(func() { f.data-- }) }
func (f *flow) resume()         { f.update(func() { f.releasing = false }) }
func (f *flow) end()            { f.update(func() { f.ended = true }) }

// stop holds further messages until resume, unless a request is on its way. If data is, the caller must call awaitData.
func (f *flow) stop() (stopped, data bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.requests == 0 {
		f.releasing, f.expectsData = true, false
	}
	return f.requests == 0, f.data > 0
}

func (f *flow) awaitData() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for f.data > 0 && !f.ended {
		f.changed.Wait()
	}
}
