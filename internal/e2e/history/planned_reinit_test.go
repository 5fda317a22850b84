package history

var _ = register(operation{name: "reinit", kind: planned, stopsMember: true, weight: 2, roles: standbysOnly, claims: aCopy | membership, run: func(a *act) func() {
	flags := choose(a, []string{"--yes"}, []string{"--yes", "--full"})
	a.try(func() error {
		target := a.on
		if p := a.primary(); p == target { // the other action has promoted it
			target = a.others(p)[0]
		}
		_, err := a.command(append([]string{"reinit", target.Name()}, flags...)...)
		return err
	})
	return nil
}})
