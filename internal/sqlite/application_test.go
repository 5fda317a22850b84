package sqlite

import (
	"errors"
	"strings"
	"testing"
	"time"
)

// A pattern has a character for each second: "." is an answer, "x" a failure, and "X" a failure with the alarm.
func TestFailedHealthChecksAddUp(t *testing.T) {
	for name, want := range map[string]string{
		"an outage":           ".xxxxxxxxxXXX.",
		"mostly down":         ".xxxxxxxx..xxxXXXXX..XXXXXXXX..",
		"mostly up":           strings.Repeat("......xxxx", 20),
		"a slow start":        strings.Repeat("x", 50) + ".xxx.",
		"long after a repair": ".xxxxxxxxx" + strings.Repeat("X", 600) + strings.Repeat(".", 21) + "xxxxxxxxx.",
	} {
		now := time.Now()
		a, got := &appHealth{running: true, checked: true, started: now}, []byte(strings.ToLower(want))
		for i, check := range got {
			now = now.Add(answerPoll)
			a.record(now, map[byte]error{'x': errors.New("it returns 503")}[check])
			if a.state(now).silence != nil {
				got[i] = 'X'
			}
		}
		if string(got) != want {
			t.Errorf("%s:\n got %s\nwant %s", name, got, want)
		}
	}
}
