package patching

import (
	"errors"
	"fmt"
	"strings"
	"time"
)

// Setting is the cluster-wide setting that holds the window. To an agent of 1.1 it is a custom
// setting of Postgres, which it carries along.
const Setting = "holdfast.patch_window"

// DefaultWindow applies without Setting.
const DefaultWindow = "02:00-04:00"

const day = 24 * time.Hour

// Window is the time of each day in which a member's turn may begin. The zero value is off.
type Window struct {
	start  time.Duration // after midnight UTC
	length time.Duration // less than a day
}

// ParseWindow parses a value of Setting: HH:MM-HH:MM in UTC, off, or "" for DefaultWindow.
func ParseWindow(text string) (Window, error) {
	text = strings.TrimSpace(text)
	if strings.EqualFold(text, "off") {
		return Window{}, nil
	}
	if text == "" {
		text = DefaultWindow
	}
	from, to, _ := strings.Cut(strings.TrimSuffix(text, " UTC"), "-")
	start, badStart := time.Parse("15:04", from)
	end, badEnd := time.Parse("15:04", to)
	if badStart != nil || badEnd != nil {
		return Window{}, errors.New("this is no range of hours and minutes in UTC")
	}
	if start.Equal(end) {
		return Window{}, errors.New("the window ends when it begins")
	}
	return Window{start: start.Sub(start.Truncate(day)), length: (end.Sub(start) + day) % day}, nil
}

// Off reports whether the window never opens.
func (w Window) Off() bool { return w.length == 0 }

func (w Window) String() string {
	if w.Off() {
		return "off"
	}
	clock := func(d time.Duration) string {
		return fmt.Sprintf("%02d:%02d", d%day/time.Hour, d%time.Hour/time.Minute)
	}
	return clock(w.start) + "-" + clock(w.start+w.length) + " UTC"
}

// lastStart returns the latest start that is not after t.
func (w Window) lastStart(t time.Time) time.Time {
	return t.UTC().Add(-w.start).Truncate(day).Add(w.start)
}

// Opening names the present opening of the window, or is "" while the window is closed.
// Each day and each value of Setting has another name.
func (w Window) Opening(now time.Time) string {
	start := w.lastStart(now)
	if now.Sub(start) >= w.length {
		return ""
	}
	return start.Format(time.DateOnly) + " " + w.String()
}

// Deadline returns the end of the first opening that begins after t. If the window is off, it returns t.
func (w Window) Deadline(t time.Time) time.Time {
	if w.Off() {
		return t
	}
	return w.lastStart(t).Add(day + w.length)
}
