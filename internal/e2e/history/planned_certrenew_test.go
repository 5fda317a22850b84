package history

var _ = register(operation{name: "cert-renew", kind: planned, roles: primaryOnly, claims: membership, run: func(a *act) func() {
	a.try(func() error { _, err := a.run(a.client, currentBuild, "cert", "renew", initDir); return err })
	return nil
}})
