package history

import (
	"regexp"
	"strings"
)

// exitDamaged is the exit code of a check that has found damage.
const exitDamaged = 3

var printedRemedy = regexp.MustCompile("`holdfast (backup [^`]+)`")

// verify may fail only after objects were damaged. Its printed steps must then make it pass.
var _ = register(operation{name: "verify", kind: planned, run: func(a *act) func() {
	verify := []string{"backup", "verify", "--scratch", "/tmp"}
	var remedies [][]string
	a.try(func() error {
		out, err := a.command(verify...)
		if _, damaged := a.points.list(); damaged && exitCode(err) == exitDamaged {
			remedies = printedRemedy.FindAllStringSubmatch(out, -1)
			return nil
		}
		return err
	})
	if len(remedies) == 0 || a.otherClaims&oldBackups != 0 {
		return nil
	}
	a.points.giveUp(true)
	for _, remedy := range remedies {
		a.holdfast(strings.Fields(remedy[1])...)
	}
	a.holdfast(verify...)
	return nil
}})
