package history

import "github.com/holdfast-db/holdfast/internal/lab/place"

// freeze stops every program of a host, while its kernel still answers.
var _ = register(operation{name: "freeze", kind: fault, weight: 2, anyRelease: true, tells: []string{"member-down"}, run: func(a *act) func() {
	host := a.on.Host.(place.Freezer)
	unlessOff(host.Freeze(a.ctx))
	return func() { unlessOff(host.Thaw(a.ctx)) }
}})
