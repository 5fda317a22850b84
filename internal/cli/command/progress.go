package command

import (
	"context"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/holdfast-db/holdfast/internal/sys/wait"
)

// Progress writes a line that changes on a terminal, and plain lines elsewhere.
type Progress struct {
	mu       sync.Mutex
	w        io.Writer
	Terminal bool
	shown    bool
	last     time.Time // of the latest output
	current  string    // the latest text of Live
	since    time.Time // when that text came
}

func NewProgress(w io.Writer) *Progress { return &Progress{w: w, Terminal: IsTerminal(w)} }

const (
	ClearLine   = "\r\x1b[K"
	redrawEvery = 100 * time.Millisecond
	widestLine  = 118
	// LongestSilence is how long a lab run may print nothing.
	LongestSilence = 10 * time.Second
)

// Live replaces the changing line; off a terminal only KeepAlive prints it.
func (p *Progress) Live(text string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if text != p.current {
		p.current, p.since = text, time.Now()
	}
	if p.Terminal && (!p.shown || time.Since(p.last) >= redrawEvery) {
		p.draw(text, "")
	}
}

// draw replaces the changing line. A text that is too long is cut, and its suffix is kept.
func (p *Progress) draw(text, suffix string) {
	if r := []rune(text); len(r)+len(suffix) > widestLine {
		text = string(r[:widestLine-len(suffix)-1]) + "…"
	}
	fmt.Fprint(p.w, ClearLine, text, suffix)
	p.shown, p.last = true, time.Now()
}

// KeepAlive repeats what is going on, with its age, whenever nothing was printed for silence.
func (p *Progress) KeepAlive(silence time.Duration) (stop func()) {
	p.mu.Lock()
	p.current, p.since, p.last = "preparing the hosts", time.Now(), time.Now()
	p.mu.Unlock()
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		for wait.Sleep(ctx, silence/10) {
			p.repeatAfter(silence)
		}
	})
	return func() {
		cancel()
		wg.Wait()
	}
}

func (p *Progress) repeatAfter(silence time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if time.Since(p.last) < silence {
		return
	}
	age := fmt.Sprintf(" (%s)", time.Since(p.since).Round(time.Second))
	if p.Terminal {
		p.draw(p.current, age)
		return
	}
	fmt.Fprintln(p.w, "  "+p.current+age)
	p.last = time.Now()
}

// Step writes a line that stays.
func (p *Progress) Step(text string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.erase()
	fmt.Fprintln(p.w, text)
	p.current, p.since, p.last = "working", time.Now(), time.Now()
}

// Done removes the changing line.
func (p *Progress) Done() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.erase()
}

func (p *Progress) erase() {
	if p.shown {
		fmt.Fprint(p.w, ClearLine)
		p.shown = false
	}
}
