// Package latch holds the alarms about lost data or configuration, which stay up until a person ends them.
package latch

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/holdfast-db/holdfast/internal/alarm"
	"github.com/holdfast-db/holdfast/internal/sys/atomicfile"
)

// Alarm is raised in memory first. A file of the alarm's name, with a line for each finding, carries
// it over a restart. Acknowledge ends it, and so does removing that file. It is safe for concurrent use.
type Alarm struct {
	// Describe, if set, turns the findings into the alarm's text. Set it before the first call.
	Describe func(findings string) string

	kind  alarm.Kind
	path  string
	board *alarm.Board
	log   *slog.Logger

	diskMu  sync.Mutex // held during I/O, which may hang
	absent  bool       // the file is known not to exist
	failing bool       // the last Sync failed

	mu      sync.Mutex
	saved   []string // in the file when it was last read
	unsaved []string
}

// New does no I/O. The first Sync raises the alarm if its file exists.
func New(kind alarm.Kind, stateDir string, board *alarm.Board, log *slog.Logger) *Alarm {
	return &Alarm{kind: kind, path: filepath.Join(stateDir, string(kind)), board: board, log: log}
}

// Kind is the alarm's kind.
func (a *Alarm) Kind() alarm.Kind { return a.kind }

// HowToEnd is the last sentence of the alarm's text.
func (a *Alarm) HowToEnd() string {
	return fmt.Sprintf("To end this alarm, run `holdfast acknowledge %s` or remove %s", a.kind, a.path)
}

// Raise adds a finding, shows it, and then tries to save it.
func (a *Alarm) Raise(finding string) {
	a.update(func() { a.unsaved = append(a.unsaved, strings.ReplaceAll(finding, "\n", " ")) })
	a.Sync()
}

// Sync repeats a failed write, and notices that the file was removed. Call it regularly. It does no
// I/O while the alarm is down.
func (a *Alarm) Sync() {
	a.diskMu.Lock()
	defer a.diskMu.Unlock()
	err := a.sync()
	if err != nil && !a.failing {
		a.log.Error("cannot keep an alarm on disk; retrying", "kind", a.kind, "error", err)
	}
	a.failing = err != nil
}

func (a *Alarm) sync() error {
	_, unsaved := a.findings()
	if a.absent && len(unsaved) == 0 {
		return nil
	}
	text, err := os.ReadFile(a.path)
	a.absent = errors.Is(err, fs.ErrNotExist)
	if err != nil && !a.absent {
		return err // the alarm stays as it is
	}
	saved := strings.FieldsFunc(string(text), func(r rune) bool { return r == '\n' })
	a.update(func() { a.saved = saved })
	if len(unsaved) == 0 {
		return nil
	}
	all := union(saved, unsaved)
	a.absent = false // even a failed write may have created it
	if err := atomicfile.Write(a.path, []byte(strings.Join(all, "\n")+"\n"), 0o600); err != nil {
		return err
	}
	a.update(func() { a.saved, a.unsaved = all, a.unsaved[len(unsaved):] })
	return nil
}

// Acknowledge ends the alarm, and returns the text that it had. That is empty if it was down.
func (a *Alarm) Acknowledge() (string, error) {
	a.diskMu.Lock()
	defer a.diskMu.Unlock()
	saved, unsaved := a.findings()
	text := a.text(union(saved, unsaved))
	if text == "" {
		return "", nil
	}
	if err := os.Remove(a.path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return "", fmt.Errorf("end the alarm: %w", err)
	}
	_ = atomicfile.SyncDir(filepath.Dir(a.path)) // at worst, the alarm returns after a power loss
	a.log.Warn("alarm acknowledged", "kind", a.kind, "text", text)
	a.update(func() { a.saved, a.unsaved = nil, a.unsaved[len(unsaved):] })
	return text, nil
}

func (a *Alarm) findings() (saved, unsaved []string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.saved, a.unsaved
}

// update changes the findings and shows the result.
func (a *Alarm) update(change func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	change()
	a.board.Set(a.kind, a.text(union(a.saved, a.unsaved)))
}

func (a *Alarm) text(findings []string) string {
	text := strings.Join(findings, "; ")
	if text == "" || a.Describe == nil {
		return text
	}
	return a.Describe(text)
}

func union(first, second []string) (all []string) {
	for _, finding := range slices.Concat(first, second) {
		if !slices.Contains(all, finding) {
			all = append(all, finding)
		}
	}
	return all
}
