package servers

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/testutil/sshtest"
	"github.com/holdfast-db/holdfast/internal/testutil/testenv"
)

func TestStagingSurvivesAReboot(t *testing.T) {
	testenv.SkipUnlessLong(t)
	network := sshtest.NewDebian(t)
	s := network.Servers(t, "", "a")[0]
	s.Shell(t, "mkdir -m 1777 /mnt/disk/archive")
	deploy(t, initCluster(t, []*sshtest.Server{s}, "--archive", "file:///mnt/disk/archive"), "--ssh-config", network.Config)
	s.Shell(t, `psql -h /run/holdfast/orders -U holdfast app -c "CREATE TABLE users AS SELECT 'real' AS email; ALTER TABLE users OWNER TO app"`)
	// As a timer runs it: systemd ends every process of that service afterwards.
	const nightly = `echo "$2" >/root/scrub.sql
		systemd-run --unit nightly --collect $3 holdfast branch create staging --replace --scrub app=/root/scrub.sql --listen "$1:5500"`
	const read = `PGPASSWORD=$(cat /var/lib/holdfast-branches/staging/password) psql -wAt "host=$1 port=5500 user=app" -c 'TABLE users' 2>&1 || true`
	await := func(want string) { awaitOutput(t, s, "set -- "+s.Addr+"; "+read, want) }
	interrupt := func() {
		s.Shell(t, nightly, s.Addr, "SELECT pg_sleep(600)", "")
		awaitOutput(t, s, "ps ax", "app [local] SELECT")
		s.Shell(t, "systemctl kill --signal KILL nightly")
		s.Reboot(t)
	}

	interrupt()
	contains(t, s.Shell(t, "holdfast branch start staging 2>&1 || true"), "incomplete")
	for _, version := range []string{"first", "second"} {
		s.Shell(t, nightly, s.Addr, "UPDATE users SET email = '"+version+"'", "--wait --pipe")
		await(version)
	}
	interrupt()
	await("second")
	s.Shell(t, `holdfast branch drop staging; test -z "$(find /etc/systemd/system /var/lib/holdfast-branches -name '*staging*')"`)
	await("refused")
}
