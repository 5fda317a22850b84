package admin

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/instance/databases"
	"github.com/holdfast-db/holdfast/internal/node/instance/logical"
)

const (
	unloggedWithin = 5 * time.Second
	unloggedShown  = 20
)

// SwitchoverCost says what a switchover from the primary of s loses, or may lose. It returns ""
// if that is nothing. target is empty if any standby may be promoted.
func (c Client) SwitchoverCost(ctx context.Context, s api.Status, target string) string {
	if !s.Open || !slices.ContainsFunc(s.Members, func(m api.Member) bool { return m.Node == s.Primary && m.Answers }) {
		return ""
	}
	var lines []string
	r, err := c.OnMember(ctx, s.Primary, api.OpUnlogged)
	if len(r.Unlogged) > 0 {
		lines = append(lines, "Warning: a switchover empties these unlogged tables: "+ListTables(r.Unlogged)+".",
			"To keep the rows, first run ALTER TABLE ... SET LOGGED. If they never matter, run `holdfast config set "+databases.DisposableSetting+"=TABLE,...`.")
	} else if err != nil {
		lines = append(lines, fmt.Sprintf("Warning: a switchover empties unlogged tables, and it is unknown whether there are any (%v).", err))
	}
	slots, err := c.LostSlots(ctx, s, target)
	if len(slots) > 0 {
		lines = append(lines, "Warning: a switchover loses these logical replication slots: "+ListTables(slots)+".",
			"Their consumers must then be resynchronized. On PostgreSQL 17 and later, a slot that is marked for failover is kept.")
	} else if err != nil {
		lines = append(lines, fmt.Sprintf("Warning: a switchover loses logical replication slots, and it is unknown whether there are any (%v).", err))
	}
	return strings.Join(lines, "\n")
}

// LostSlots names the primary's logical slots that a possible successor lacks. If the primary
// cannot list them, the standbys answer from its inventory.
func (c Client) LostSlots(ctx context.Context, s api.Status, target string) (lost []string, err error) {
	primary, unlisted := c.OnMember(ctx, s.Primary, api.OpLogicalSlots)
	if unlisted == nil && len(primary.Problems) == 0 {
		return nil, nil
	}
	err = unlisted
	for _, m := range s.Members {
		if m.Node == s.Primary || !m.Promotable || target != "" && m.Node != target {
			continue
		}
		standby, failed := c.OnMember(ctx, m.Node, api.OpLogicalSlots)
		if unlisted == nil {
			lost = append(lost, logical.Without(primary.Problems, standby.Synced)...)
		} else if failed == nil {
			lost, err = append(lost, standby.Problems...), nil
		}
	}
	slices.Sort(lost)
	return slices.Compact(lost), err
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
