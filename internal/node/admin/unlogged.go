package admin

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/api"
)

const (
	unloggedWithin = 5 * time.Second
	unloggedShown  = 20
)

// UnloggedWarning names the tables that a switchover from the primary of s would empty. It
// returns "" if there are none. sure is false if the primary could not tell.
func (c Client) UnloggedWarning(ctx context.Context, s api.Status) (text string, sure bool) {
	if !s.Open {
		return "", true
	}
	ctx, cancel := context.WithTimeout(ctx, unloggedWithin)
	defer cancel()
	r, err := c.OnMember(ctx, s.Primary, api.OpUnlogged)
	switch n := len(r.Unlogged); {
	case n == 0 && err != nil:
		return fmt.Sprintf("Warning: a switchover empties unlogged tables, and it is unknown whether there are any (%v).", err), false
	case n == 0:
		return "", true
	}
	return "Warning: a switchover empties these unlogged tables: " + ListTables(r.Unlogged) +
		".\nTo keep the rows, first run ALTER TABLE ... SET LOGGED.", true
}

// UnloggedAfterRollback names the tables that the rollback of an upgrade has emptied, or may have.
// It returns "" if there are none. former was the primary before, and s is the status afterwards.
func (c Client) UnloggedAfterRollback(ctx context.Context, former string, s api.Status) string {
	ctx, cancel := context.WithTimeout(ctx, unloggedWithin)
	defer cancel()
	r, err := c.OnMember(ctx, s.Primary, api.OpAllUnlogged)
	tables := "these unlogged tables: " + ListTables(r.Unlogged)
	if err != nil {
		tables = fmt.Sprintf("any unlogged tables, which cannot be listed now (%v)", err)
	} else if len(r.Unlogged) == 0 {
		return ""
	}
	if s.Primary != former {
		return "Warning: the rollback promoted " + s.Primary + ", which emptied " + tables + "."
	}
	return "Warning: if Postgres crashed or a standby was promoted during the upgrade, that emptied " + tables + "."
}

// ListTables lists the first few of many tables.
func ListTables(names []string) string {
	if n := len(names); n > unloggedShown {
		return fmt.Sprintf("%s, and %d more", strings.Join(names[:unloggedShown], ", "), n-unloggedShown)
	}
	return strings.Join(names, ", ")
}
