package chart_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/testutil/kubetest"
)

const bin18 = "/usr/lib/postgresql/18/bin"

// without15 makes the image with two major versions look like one that has only 18.
const without15 = `
extraVolumes: [{name: nothing, emptyDir: {}}]
extraVolumeMounts: [{name: nothing, mountPath: /usr/lib/postgresql/15}]
`

func (r *release) awaitMajor(major string) (primary string) {
	r.t.Helper()
	r.await("PostgreSQL "+major+" on every member", func(s api.Status) bool {
		return len(s.Members) == 3 && !slices.ContainsFunc(s.Members, func(m api.Member) bool { return !strings.HasPrefix(m.PostgresVersion, major+".") })
	})
	return r.healthy(3)
}

// replaceVolume wipes a standby and waits until its successor is synchronous.
func (r *release) replaceVolume() {
	r.t.Helper()
	pod := "db-2"
	if r.healthy(3) == pod {
		pod = "db-1"
	}
	r.wipe(pod)
	r.kubectl("wait", "pod/"+pod, "--for=create", "--timeout=2m")
	r.kubectl("wait", "pod/"+pod, "--for=condition=Ready", "--timeout=2m")
}

// TestImageWithTheNextMajor takes the first steps of "On Kubernetes" in docs/cluster/major-upgrade.md.
func TestImageWithTheNextMajor(t *testing.T) {
	t.Parallel()
	r := install(t, "")
	r.image = r.HoldfastImage(kubetest.TwoMajors)
	r.helm("upgrade", "", "--wait")
	r.replaceVolume()
	r.awaitMajor("15")
	t.Log(r.holdfast("db-0", "upgrade", "--bin", bin18, "--check"))
}

// upgradeUnderLoad installs PostgreSQL 15 and upgrades it. The load keeps running.
func (r *release) upgradeUnderLoad(values string) *load {
	r.t.Helper()
	r.helm("install", values, "--wait")
	l := r.startLoad(r.uri())
	r.awaitMajor("15")
	if values != "" {
		r.awaitBackup()
	}
	l.awaitWrites()
	r.t.Log(r.holdfast("db-0", "upgrade", "--bin", bin18, "--yes"))
	r.t.Log("the upgrade: no writes for", l.awaitWrites())
	r.awaitMajor("18")
	if got := r.get("pods", ".items[*].status.containerStatuses[0].restartCount"); got != "0 0 0" {
		r.t.Errorf("the containers restarted %s times", got)
	}
	return l
}

func TestMajorUpgradeThenFailover(t *testing.T) {
	r := newReleaseOf(t, "db", kubetest.TwoMajors)
	l := r.upgradeUnderLoad("")
	r.awaitResult(r.secret("db-app", "ro-uri"), "SELECT left(version(), 13) WHERE pg_is_in_recovery()", "PostgreSQL 18")
	r.kubectl("delete", "pods", "--all")
	r.awaitMajor("18")
	r.replaceVolume()

	node := r.nodeOf(r.awaitMajor("18"))
	l.awaitWrites()
	r.PowerOff(node)
	t.Log("the failover: no writes for", l.awaitWrites())
	r.PowerOn(node)
	r.healthy(3)
	l.verify(l.uri)
}

// TestMajorUpgradeThenRestore also drops the old version from the image.
func TestMajorUpgradeThenRestore(t *testing.T) {
	t.Parallel()
	r := newReleaseOf(t, "db", kubetest.TwoMajors)
	endpoint := r.startS3()
	values := archiveValues(endpoint, "pg", "")
	l := r.upgradeUnderLoad(values)
	r.helm("upgrade", values+without15, "--wait")
	r.awaitMajor("18")
	l.verify(l.uri)

	r.awaitArchived(l.uri)
	r.uninstall()
	r.kubectl("delete", "pvc", "--all")
	r.helm("install", archiveValues(endpoint, "pg2", "pg/db-pg18")+without15, "--wait")
	l.verify(l.uri)
}
