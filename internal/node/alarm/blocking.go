package alarm

import (
	"maps"
	"slices"

	"github.com/holdfast-db/holdfast/internal/infra/notify"
)

// Blocking returns the text of the most severe of a member's alarms that block a verdict, or "".
func Blocking(alarms map[string]string, v notify.Verdicts) string {
	return First(alarms, func(r Rule) bool { return r.Blocks&v != 0 })
}

// Unready returns the text of an alarm that a standby would bring along as the primary, or "".
func Unready(alarms map[string]string) string {
	return First(alarms, func(r Rule) bool { return r.Blocks&notify.Failover != 0 && !r.Global })
}

// First returns the text of the most severe alarm whose rule passes the test, or "".
func First(alarms map[string]string, test func(Rule) bool) (text string) {
	for _, kind := range slices.Sorted(maps.Keys(alarms)) {
		switch r, _ := Lookup(kind); {
		case !test(r):
		case r.Severity == notify.Critical:
			return alarms[kind]
		case text == "":
			text = alarms[kind]
		}
	}
	return text
}
