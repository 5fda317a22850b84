package instance

import (
	"slices"
	"testing"
)

// TestOrder: a look that began before an operation ended is not told after it.
func TestOrder(t *testing.T) {
	var o eventOrder
	var told []string
	say := func(what string) func() { return func() { told = append(told, what) } }
	early := o.begin()
	if !o.reportPoll(early, say("look")) {
		t.Error("nothing was newer")
	}
	o.reportOutcome(say("promoted"))
	if o.reportPoll(early, say("a standby")) {
		t.Error("an older look was told")
	}
	if !o.reportPoll(o.begin(), say("a primary")) {
		t.Error("a newer look was not")
	}
	if want := []string{"look", "promoted", "a primary"}; !slices.Equal(told, want) {
		t.Errorf("told %q, want %q", told, want)
	}
}
