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

// window is the time of one strike, from when it was complete until what lasted
// ended (before from: nothing lasts).
type window struct{ from, until time.Duration }

// windowAcks is what the drivers saw of one window.
type windowAcks struct {
	firstAck        time.Duration // of the outside driver: of a write sent from from on, -1 for none before the next window
	outside, beside int           // acks within the window of writes sent in it
}

// countAcksInFile reads a history for what happened in each of the windows, which are in order.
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

// countAck books one ack of a write that was sent at sent.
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
		return // a write counts for the latest strike before it
	}
}
