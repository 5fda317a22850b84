// Package alarm holds the alarms that the agent raises outside the decision core. They appear
// beside the core's in status, in the log and in the metric holdfast_alarm.
package alarm

import (
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"unicode"
)

// Kind names a condition. Users alert on it, so a released name never changes.
type Kind struct{ name string }

func (k Kind) String() string { return k.name }

var kinds []Kind

// Define declares a kind, so that its metric exists before it is first raised. Call it only to
// initialize a package-level variable.
func Define(name string) Kind {
	k := Kind{name}
	if slices.Contains(kinds, k) {
		panic("alarm " + name + " is defined twice")
	}
	kinds = append(kinds, k)
	return k
}

// Kinds returns every defined kind.
func Kinds() []Kind { return slices.Clone(kinds) }

// Board is the set of active alarms. It is safe for concurrent use. A nil Board discards alarms.
type Board struct {
	log    *slog.Logger
	mu     sync.Mutex
	active map[string]string
}

// NewBoard returns an empty board that logs each alarm when it is raised and when it clears.
func NewBoard(log *slog.Logger) *Board {
	return &Board{log: log, active: map[string]string{}}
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
	_, wasActive := b.active[k.name]
	if text == "" {
		delete(b.active, k.name)
	} else {
		b.active[k.name] = text
	}
	b.mu.Unlock()
	switch {
	case text != "" && !wasActive:
		b.log.Warn("alarm", "kind", k.name, "text", text)
	case text == "" && wasActive:
		b.log.Info("alarm cleared: " + k.name)
	}
}

// Active returns a new map of the active alarms' texts, by kind.
func (b *Board) Active() map[string]string {
	if b == nil {
		return map[string]string{}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return maps.Clone(b.active)
}
