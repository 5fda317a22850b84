package worker

import (
	"slices"
	"testing"
)

// TestOrder: a look that began before an operation ended is not told after it.
func TestOrder(t *testing.T) {
	var o EventOrder
	var told []string
	say := func(what string) func() { return func() { told = append(told, what) } }
	early := o.Begin()
	if !o.ReportPoll(early, say("look")) {
		t.Error("nothing was newer")
	}
	o.reportOutcome(say("promoted"))
	if o.ReportPoll(early, say("a standby")) {
		t.Error("an older look was told")
	}
	if !o.ReportPoll(o.Begin(), say("a primary")) {
		t.Error("a newer look was not")
	}
	if want := []string{"look", "promoted", "a primary"}; !slices.Equal(told, want) {
		t.Errorf("told %q, want %q", told, want)
	}
}
