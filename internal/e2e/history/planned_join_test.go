package history

import (
	"slices"

	"github.com/holdfast-db/holdfast/internal/node/api"
)

var _ = register(operation{
	name: "join", kind: planned, roles: primaryOnly, claims: membership | nodeYAML,
	when:    func(s shape) bool { return s.members < maxMembers },
	reshape: func(s *shape) { s.members++ },
	run:     func(a *act) func() { a.join(); return nil },
})

// join adds a member on a new host, and waits until it is a synchronous standby.
func (a *act) join() {
	m := a.newHost()
	_, err := a.run(a.client, currentBuild, "cluster", "join", initDir, "--node", m.Name()+"="+m.Addr())
	must(err)
	must(a.install(m))
	m.enlist()
	m.boot()
	a.awaitStatus(recovery, m.Name()+" to join", func(s api.Status) bool { return slices.Contains(s.S, m.Name()) })
	a.startWriter(direct, m)
}
