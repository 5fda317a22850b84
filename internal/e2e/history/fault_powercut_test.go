package history

import (
	"errors"
	"slices"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/place"
)

var _ = register(operation{name: "power-cut", kind: fault, weight: 5, anyRelease: true, tells: []string{"member-down"}, run: func(a *act) func() {
	a.on.cutPower()
	return a.on.boot
}})

// power-cut-two leaves no majority, except of five members.
var _ = register(operation{name: "power-cut-two", kind: fault, roles: standbysOnly, anyRelease: true, tells: []string{"no-majority"}, run: func(a *act) func() {
	if len(a.members()) == 5 {
		a.tells = []string{"member-down"}
	}
	p := a.primary()
	lost := []*member{p, a.on}
	if p == a.on {
		lost[1] = a.others(p)[0]
	}
	each(lost, (*member).cutPower)
	return func() { each(lost, (*member).boot) }
}})

// power-cut-all boots the hosts in any order.
var _ = register(operation{name: "power-cut-all", kind: fault, weight: 2, roles: primaryOnly, anyRelease: true, run: func(a *act) func() {
	off := a.members()
	each(off, (*member).cutPower)
	return func() {
		for gap := choose(a, 0, time.Second, 8*time.Second); len(off) > 0; a.sleep(gap) {
			i := a.pick(len(off))
			off[i].boot()
			off = slices.Delete(off, i, i+1)
		}
	}
}})

// unlessOff fails unless err is nil, or the other action has cut the host's power.
func unlessOff(err error) {
	if !errors.Is(err, place.ErrNoPower) {
		must(err)
	}
}
