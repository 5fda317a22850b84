package history

import (
	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

// The operations upgrade-from-COMMIT start the cluster on a release, and upgrade it as the manual says.
func init() {
	for _, r := range released.Rolling() {
		register(operation{
			name: "upgrade-from-" + string(r), kind: planned, roles: primaryOnly, release: r,
			when: func(s shape) bool { return s.steps == 0 },
			run:  upgradeHoldfast,
		})
	}
}

func upgradeHoldfast(a *act) func() {
	upgrade := func(m *member) {
		a.try(func() error {
			_, err := a.run(m, currentBuild, "node", "--config", m.etc("node.yaml"), "--check")
			return err
		})
		m.restartAgent(currentBuild)
		a.awaitHealthy()
		a.awaitWrites()
	}
	for _, m := range a.others(a.on) {
		upgrade(m)
	}
	a.holdfast("switchover")
	upgrade(a.on)
	a.reconfigure(func(i *installation) { i.release = "" })
	a.startProxy()
	return nil
}
