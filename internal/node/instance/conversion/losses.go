package conversion

import (
	"context"
	"fmt"
	"strings"

	"github.com/holdfast-db/holdfast/internal/node/api"
)

// checkLosses names what the upgrade, or its rollback, cannot keep on the primary.
func (c *Conversion) checkLosses(ctx context.Context, check *api.UpgradeVerdict) {
	if !c.from.Primary {
		return
	}
	var err error
	if check.Unlogged, err = c.old.databases.UnloggedTables(ctx); err != nil {
		addProblem(check, fmt.Errorf("cannot list the unlogged tables: %w", err))
	}
	if c.from.CommitTimestamps {
		check.Warnings = append(check.Warnings, "the upgrade discards commit timestamps, so pg_xact_commit_timestamp() returns NULL for earlier transactions. "+
			"If you need them, store them in a column before the upgrade")
	}
	if c.next.Major < 16 {
		return
	}
	var kept, lost []string
	for _, m := range c.from.Memberships {
		if m.Grantor == "" {
			lost = append(lost, m.Member+" in "+m.Role)
		} else {
			kept = append(kept, m.Member+" in "+m.Role+" by "+m.Grantor)
		}
	}
	const rule = "from version 16 on, REVOKE removes only a membership that the same role has granted, and otherwise just warns. "
	if len(kept) > 0 {
		check.Warnings = append(check.Warnings, rule+"These keep their grantor, so a superuser must add GRANTED BY to revoke them: "+strings.Join(kept, ", "))
	}
	if len(lost) > 0 {
		check.Warnings = append(check.Warnings, rule+"These count as granted by "+c.from.Superuser+", so only a superuser can revoke them: "+strings.Join(lost, ", "))
	}
}
