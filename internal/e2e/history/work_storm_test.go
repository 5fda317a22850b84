package history

// query-storm keeps the CPUs busy with short queries from several pooled clients, or with their logins.
var _ = register(operation{name: "query-storm", roles: primaryOnly, run: func(a *act) func() {
	args := []string{"-n", "-h", "127.0.0.1", "-p", pooledPort, "-U", appRole, "-c", "6", "-T", choose(a, "5", "20"), "-f", "/tmp/storm.sql", choose(a, "--protocol=prepared", "--connect"), appDatabase}
	must(a.client.Put(a.ctx, "/tmp/storm.sql", []byte("SELECT count(*) FROM generate_series(1, 20000);\n"), 0o600))
	a.try(func() error { _, err := a.run(a.client, a.pgProgram("pgbench"), args...); return err })
	return nil
}})
