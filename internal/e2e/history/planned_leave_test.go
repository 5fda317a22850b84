package history

import "slices"

var _ = register(operation{
	name: "leave", kind: planned, stopsMember: true, weight: 6, claims: membership,
	when:    func(s shape) bool { return s.members > minMembers },
	reshape: func(s *shape) { s.members-- },
	run:     func(a *act) func() { a.leave(a.on); return nil },
})

// leave removes a member, and then turns its host off for good.
func (a *act) leave(m *member) {
	a.try(func() error {
		if s, err := a.status(); err == nil && slices.Contains(s.Removed, m.Name()) {
			return nil
		}
		others := a.others(m)
		_, err := others[a.next()%int64(len(others))].holdfast("cluster", "leave", m.Name(), "--yes")
		return err
	})
	m.retire()
	m.cutPower()
}
