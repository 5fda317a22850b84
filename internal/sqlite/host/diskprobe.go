package host

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sqlite/routine"
)

const (
	probeRest  = 375 * time.Millisecond
	probeLimit = 30 * time.Second // a disk that is only busy answers sooner
)

// ErrDiskHung means that a test of the disk has not ended in time.
var ErrDiskHung = errors.New("the disk has not answered")

// DiskProbe runs a test that may hang on the disk. It is safe for concurrent use.
type DiskProbe struct {
	mu      sync.Mutex
	began   time.Time
	running bool
	err     error
}

// Result starts a new test if the last one began more than rest ago, and waits up to patience for it.
// It returns the newest result, or ErrDiskHung.
func (p *DiskProbe) Result(test func() error, rest, patience time.Duration) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch age := time.Since(p.began); {
	case p.running && age > probeLimit:
		return fmt.Errorf("%w for %s", ErrDiskHung, age.Round(time.Second))
	case !p.running && age >= rest:
		p.began, p.running = time.Now(), true
		done := routine.NewSignal()
		go func() {
			err := test()
			p.mu.Lock()
			defer p.mu.Unlock()
			p.err, p.running = err, false
			done.Send()
		}()
		p.mu.Unlock()
		done.Await(context.Background(), patience)
		p.mu.Lock()
	}
	return p.err
}

// Expire makes the test that is under way overdue.
func (p *DiskProbe) Expire() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.began = p.began.Add(-probeLimit)
}
