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
	case n > unloggedShown:
		r.Unlogged = append(r.Unlogged[:unloggedShown], fmt.Sprintf("and %d more", n-unloggedShown))
	case n == 0 && err != nil:
		return fmt.Sprintf("Warning: a switchover empties unlogged tables, and it is unknown whether there are any (%v).", err), false
	case n == 0:
		return "", true
	}
	return "Warning: a switchover empties these unlogged tables: " + strings.Join(r.Unlogged, ", ") +
		".\nTo keep the rows, first run ALTER TABLE ... SET LOGGED.", true
}
