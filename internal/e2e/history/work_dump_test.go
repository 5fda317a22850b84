package history

// dump runs pg_dump through the unpooled port.
var _ = register(operation{name: "dump", roles: primaryOnly, run: func(a *act) func() {
	format := choose(a, "custom", "plain")
	a.try(func() error {
		_, err := a.run(a.client, a.pgProgram("pg_dump"), "-h", "127.0.0.1", "-p", unpooledPort, "-U", dbaRole, "-F", format, "-f", "/tmp/dump", appDatabase)
		return err
	})
	return nil
}})
