package history

import (
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5/pgconn"
)

// standby-report holds a snapshot and a lock on a standby. Replay may cancel it, as the manual says.
var _ = register(operation{name: "standby-report", roles: standbysOnly, run: func(a *act) func() {
	report := fmt.Sprintf("SELECT count(*), pg_sleep(%d) FROM public.%s", choose(a, 2, 8, 20), ledgerTable)
	a.try(func() error {
		_, err := a.query(a.on.login(appRole, appDatabase), report)
		const conflict = "40001"
		refused, ok := errors.AsType[*pgconn.PgError](err)
		if ok && refused.Code == conflict {
			a.excuse(cancelledQuery, refused.Message)
			return nil
		}
		if !a.on.isMember() {
			return nil
		}
		return err
	})
	return nil
}})
