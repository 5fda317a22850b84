package fault

import (
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/check"
	"github.com/holdfast-db/holdfast/internal/lab/experiment"
	"github.com/holdfast-db/holdfast/internal/lab/history"
)

// window is the time during which one fault was in effect, on the history's clock.
// For a fault without a duration, until is before from.
type window struct{ from, until time.Duration }

// windowAcks counts the acknowledgements of one window.
type windowAcks struct {
	firstAck        time.Duration // the main driver's first ack of a write sent between from and the next window, or -1
	outside, beside int           // writes sent and acknowledged within the window, by the main and the second driver
}

// countAcksInFile counts a history's acknowledgements for each window. The windows must be in order.
func countAcksInFile(dir, historyFile string, windows []window) ([]windowAcks, error) {
	h, err := history.Open(filepath.Join(dir, historyFile))
	if err != nil {
		return nil, fmt.Errorf("open %s: %w", historyFile, err)
	}
	defer func() { _ = h.Close() }()
	return countAcks(h, windows)
}

func countAcks(h check.Events, windows []window) ([]windowAcks, error) {
	seen := make([]windowAcks, len(windows))
	for i := range seen {
		seen[i].firstAck = -1
	}
	sent := map[uint64]time.Duration{}
	var e history.Event
	for {
		if err := h.Next(&e); errors.Is(err, io.EOF) {
			return seen, nil
		} else if err != nil {
			return nil, err
		}
		switch e.Kind {
		case history.KindIntent:
			sent[e.ID] = e.At
		case history.KindOutcome:
			at := sent[e.ID]
			delete(sent, e.ID)
			if e.Outcome == history.Acked {
				countAck(seen, windows, at, &e)
			}
		}
	}
}

// countAck adds one acknowledgement to the last window that began before its write was sent.
func countAck(seen []windowAcks, windows []window, sent time.Duration, e *history.Event) {
	for i := len(windows) - 1; i >= 0; i-- {
		w := windows[i]
		if sent < w.from {
			continue
		}
		outside := e.ID < experiment.BesideIDs
		if outside && seen[i].firstAck < 0 {
			seen[i].firstAck = e.At
		}
		if e.At <= w.until && outside {
			seen[i].outside++
		} else if e.At <= w.until {
			seen[i].beside++
		}
		return
	}
}
