package history

var _ = register(operation{name: "postgres-kill", kind: fault, weight: 2, anyRelease: true, run: func(a *act) func() {
	a.on.shell(`pid=$(head -n 1 postmaster.pid) && [ "$(cat /proc/$pid/comm)" = postgres ] && kill -9 $pid || true`)
	return nil
}})
