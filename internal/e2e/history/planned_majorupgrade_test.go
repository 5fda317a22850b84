package history

import (
	"fmt"
	"strings"
)

const oldMajor, newMajor = 15, 18

// major-upgrade is refused or rolled back beside some actions, and is then tried again.
var majorUpgrade = register(operation{
	name: "major-upgrade", kind: planned, stopsMember: true, weight: 2, claims: membership | nodeYAML | oldBackups | postgresVersion,
	when:    func(s shape) bool { return s.major == 0 },
	reshape: func(s *shape) { s.major = newMajor },
	run: func(a *act) func() {
		defer a.calendar.beginDowntime()()
		a.try(func() error {
			s, err := a.status()
			if upgraded := strings.HasSuffix(s.Archive.URL, fmt.Sprint("-pg", newMajor)); err != nil || upgraded && !s.Upgrade.Active() {
				return err
			}
			_, err = a.command("upgrade", "--bin", a.newPGBin, "--yes")
			return err
		})
		a.giveUpPoints()
		a.points.forgetDamage()
		a.reconfigure(func(i *installation) { i.pgBin = a.newPGBin })
		return nil
	},
})
