package application

import (
	"errors"
	"strings"
	"testing"
	"time"
)

// A pattern has a character for each second: "o" is an answer, and "x" a failure. A capital has the alarm.
func TestFailedHealthChecksAddUp(t *testing.T) {
	for name, want := range map[string]string{
		"an outage":           "oxxxxxxxxxXXXo",
		"mostly down":         "oxxxxxxxxooxxxXXXXXOOXXXXXXXX" + strings.Repeat("O", 19) + "o",
		"mostly up":           strings.Repeat("ooooooxxxx", 20),
		"a slow start":        strings.Repeat("x", 50) + "oxxxo",
		"long after a repair": "oxxxxxxxxx" + strings.Repeat("X", 600) + strings.Repeat("o", 21) + "xxxxxxxxxo",
	} {
		now := time.Now()
		a, got := &Health{running: true, checked: true, started: now}, []byte(strings.ToLower(want))
		for i, check := range got {
			now = now.Add(answerPoll)
			a.record(now, map[byte]error{'x': errors.New("it returns 503")}[check])
			if a.State(now).Silence != nil {
				got[i] -= 'a' - 'A'
			}
		}
		if string(got) != want {
			t.Errorf("%s:\n got %s\nwant %s", name, got, want)
		}
	}
}
