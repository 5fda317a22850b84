package history

import (
	"regexp"
	"strings"
)

// exitDamaged is the exit code of a check that has found damage.
const exitDamaged = 3

var printedRemedy = regexp.MustCompile("`holdfast (backup [^`]+)`")

// verify may fail only for objects that were damaged. Its printed steps must then make it pass.
var _ = register(operation{name: "verify", kind: planned, run: func(a *act) func() {
	verify := []string{"backup", "verify", "--scratch", "/tmp"}
	var remedies [][]string
	a.try(func() error {
		out, err := a.command(verify...)
		if a.points.damaged().explain(err) {
			a.excuse(failedVerification, out)
			remedies = printedRemedy.FindAllStringSubmatch(out, -1)
			return nil
		}
		return err
	})
	if len(remedies) == 0 || a.otherClaims&oldBackups != 0 {
		return nil
	}
	a.checkRestorePoints()
	a.giveUpPoints()
	for _, remedy := range remedies {
		a.holdfast(strings.Fields(remedy[1])...)
	}
	a.holdfast(verify...)
	a.points.forgetDamage()
	return nil
}})
