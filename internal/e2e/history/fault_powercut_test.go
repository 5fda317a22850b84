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

// power-cut-two leaves no majority. Of five members, it must cut a third to be the one fault that is told if it lasts.
var _ = register(operation{name: "power-cut-two", kind: fault, roles: standbysOnly, anyRelease: true, tells: []string{"no-majority"}, run: func(a *act) func() {
	p := a.primary()
	lost := []*member{p, a.on}
	if p == a.on {
		lost[1] = a.others(p)[0]
	}
	left := slices.DeleteFunc(a.members(), func(m *member) bool { return slices.Contains(lost, m) })
	if a.lasting && len(left) > len(lost) {
		lost = append(lost, left[0])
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
