package depcheck

import (
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/postgres/collation"
	"github.com/holdfast-db/holdfast/internal/postgres/extension"
)

func TestJudgeCollations(t *testing.T) {
	use := func(recorded, actual string) []collation.Use {
		return []collation.Use{{Database: "app", OID: collation.DefaultOID, Recorded: recorded, Actual: actual}}
	}
	for name, c := range map[string]struct {
		own, primary   []collation.Use
		blocksFailover bool
		advice         string
	}{
		"equal":                    {use("2.36", "2.36"), use("2.36", "2.36"), false, ""},
		"differs from the primary": {use("2.36", "2.41"), use("2.36", "2.36"), true, "Install the primary's locales"},
		"upgraded on every member": {use("2.36", "2.41"), use("2.36", "2.41"), false, `REINDEX DATABASE "app"`},
	} {
		problem, alarmText := judgeCollations(c.own, c.primary)
		if (problem != "") != c.blocksFailover || (alarmText == "") != (c.advice == "") || !strings.Contains(alarmText, c.advice) {
			t.Errorf("%s: problem %q, alarm %q", name, problem, alarmText)
		}
	}
}

func TestMissingExtensionIsNamedOnce(t *testing.T) {
	problem, alarmText := judgeExtensions([]extension.Lack{{Name: "vector", Database: "a"}, {Name: "vector", Database: "b"}})
	if problem == "" || strings.Count(alarmText, "vector") != 1 {
		t.Errorf("problem %q, alarm %q", problem, alarmText)
	}
}
