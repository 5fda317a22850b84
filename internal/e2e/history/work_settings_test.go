package history

import (
	"strings"
	"time"
)

// object-setting changes a default of a database or of roles, which may also reach the agent's sessions.
var _ = register(operation{name: "object-setting", weight: 2, roles: primaryOnly, needsCommits: true, run: func(a *act) func() {
	object := choose(a, "ROLE ALL", "DATABASE app", "ROLE app", "DATABASE postgres")
	setting := choose(a, "default_transaction_isolation = 'repeatable read'", "default_transaction_isolation = serializable", "statement_timeout = '5min'",
		"timezone = 'Asia/Tokyo'", "datestyle = German", "work_mem = '64kB'", "idle_in_transaction_session_timeout = '1min'", "bytea_output = escape")
	a.admin("ALTER " + object + " SET " + setting)
	if a.shared {
		a.sleep(10 * time.Second)
	}
	return func() { a.admin("ALTER " + object + " RESET " + strings.Fields(setting)[0]) }
}})
