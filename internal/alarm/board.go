package alarm

import (
	"log/slog"
	"maps"
	"strings"
	"sync"
	"unicode"
)

// Board holds the alarms that an agent raises outside the decision core. It is safe for concurrent use. A nil Board discards alarms.
type Board struct {
	log    *slog.Logger
	mu     sync.Mutex
	active Active
}

// NewBoard returns an empty board that logs each alarm when it is raised and when it clears.
func NewBoard(log *slog.Logger) *Board {
	return &Board{log: log, active: Active{}}
}

// Set raises an alarm or updates its text. An empty text clears it.
func (b *Board) Set(k Kind, text string) {
	if b == nil {
		return
	}
	text = strings.Map(func(r rune) rune { // names from the database must not forge lines or move the cursor
		if unicode.IsControl(r) {
			return ' '
		}
		return r
	}, text)
	b.mu.Lock()
	_, wasActive := b.active[k]
	if text == "" {
		delete(b.active, k)
	} else {
		b.active[k] = text
	}
	b.mu.Unlock()
	switch {
	case text != "" && !wasActive:
		b.log.Warn("alarm", "kind", string(k), "text", text)
	case text == "" && wasActive:
		b.log.Info("alarm cleared: " + string(k))
	}
}

// Active returns a new map of the active alarms' texts, by kind.
func (b *Board) Active() Active {
	if b == nil {
		return Active{}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return maps.Clone(b.active)
}
