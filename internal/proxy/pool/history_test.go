package pool

import (
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
)

// The pool sends its queries as an application's role. The history knows them by their texts.
func TestHistoryKnowsOurStatements(t *testing.T) {
	for _, sql := range []string{
		catalogSQL, checkSQL, initialSQL, serverSQL, sessionsSQL, databaseSQL, defaultsSQL, customSQL(nil), holdsSQL, sessionSQL(nil),
		"SELECT " + setConfig("a.b", "c"), storedExpressions{}.sql(),
	} {
		if !diagnose.IsPoolStatement(strings.Join(strings.Fields(sql), " ")) {
			t.Errorf("an application would be blamed for %s", sql)
		}
	}
}
