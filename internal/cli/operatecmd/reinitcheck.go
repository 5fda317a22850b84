//go:build linux

package operatecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/cluster/change"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/pagecheck"
)

// checkBeforeReinit checks the primary's pages while the standbys can still be compared with it. The
// agents then know of any damage, and choose another source or refuse.
func (c *pagesClient) checkBeforeReinit(ctx context.Context, s api.Status, target string) error {
	streams := func(m api.Member) bool { return m.State == api.StateStreaming }
	checks := func(m api.Member) bool { return m.Node == s.Primary && m.Pages != nil }
	hasData := func(m api.Member) bool { return m.Node == target && m.LSN != "" }
	check := change.SourceCheck{HasData: slices.ContainsFunc(s.Members, hasData), PrimaryOpen: s.Open, StandbyStreams: slices.ContainsFunc(s.Members, streams)}
	if !check.Wanted() || !slices.ContainsFunc(s.Members, checks) {
		return nil
	} else if !check.Possible() {
		fmt.Fprintln(c.env.Stderr, "warning: the primary's pages were not checked, because no standby streams to compare them with")
		return nil
	}
	fmt.Fprintf(c.env.Stderr, "Checking the pages of %s first, because %s may hold the only good copy of one. --no-check skips this.\n", s.Primary, target)
	awaited, notStarted := c.start(ctx, s, cluster.NodeID(s.Primary), pagecheck.Request{Op: pagecheck.OpStart, Rate: change.SourceCheckRate})
	after, unfinished := c.await(ctx, awaited)
	switch err := errors.Join(notStarted, unfinished); {
	case ctx.Err() != nil:
		return ctx.Err()
	case err != nil:
		fmt.Fprintln(c.env.Stderr, "warning: the primary's pages were not checked:", err)
	case foundSince(s, after) || slices.ContainsFunc(after.Members, func(m api.Member) bool { return checks(m) && m.Pages.Damaged() }):
		fmt.Fprintln(c.env.Stderr, "warning: the check found damaged pages: see `holdfast pages status`")
		return c.needSoundSource(ctx, after, target)
	}
	return nil
}

// needSoundSource checks the other standbys until one is sound, unless the primary is.
func (c *pagesClient) needSoundSource(ctx context.Context, s api.Status, target string) error {
	for _, m := range s.Members {
		if m.Node == target || m.Pages == nil || m.Pages.Damaged() || m.Node != s.Primary && m.State != api.StateStreaming {
			continue
		} else if m.Node == s.Primary {
			return nil
		}
		awaited, notStarted := c.start(ctx, s, cluster.NodeID(m.Node), pagecheck.Request{Op: pagecheck.OpStart, Rate: change.SourceCheckRate})
		after, unfinished := c.await(ctx, awaited)
		sound := slices.ContainsFunc(after.Members, func(x api.Member) bool { return x.Node == m.Node && x.Pages != nil && !x.Pages.Damaged() })
		if (change.CheckedSource{Complete: notStarted == nil && unfinished == nil, Damaged: !sound}).Usable() {
			return nil
		}
	}
	return cmp.Or(ctx.Err(), command.WithCode(command.ExitRefused, fmt.Errorf("%s was not rebuilt, because every other member has damaged pages or cannot be checked: see `holdfast pages status`. --no-check copies the damage", target)))
}
