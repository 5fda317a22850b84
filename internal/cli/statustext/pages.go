//go:build linux

package statustext

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

const PagesManual = "docs/cluster/damaged-pages.md"

func DataMembers(s api.Status) []api.Member {
	return slices.DeleteFunc(slices.Clone(s.Members), func(m api.Member) bool { return m.Role == api.RoleWitness })
}

func IsDamaged(m api.Member) bool { return m.Pages != nil && m.Pages.Damaged() }

func isDisputed(m api.Member) bool {
	return m.Pages != nil && slices.ContainsFunc(m.Pages.Damage, func(f api.PageFinding) bool { return f.Problem == api.PageDisputed })
}

func ago(now, then time.Time) string {
	return max(now.Sub(then), 0).Round(time.Second).String() + " ago"
}

// pagesLine summarizes the page checks for `holdfast status`. It is empty if no agent has one.
func pagesLine(s api.Status, now time.Time) string {
	if !slices.ContainsFunc(s.Members, func(m api.Member) bool { return m.Pages != nil }) {
		return ""
	}
	var damaged, unknown []string
	oldest, limit := now, ""
	for _, m := range DataMembers(s) {
		switch {
		case IsDamaged(m):
			damaged = append(damaged, m.Node)
		case m.Pages == nil || m.Pages.Last.Ended.IsZero() || m.Pages.Overdue:
			unknown = append(unknown, m.Node)
		case m.Pages.Last.Ended.Before(oldest):
			oldest = m.Pages.Last.Ended
		}
		if m.Pages != nil && m.Pages.NoChecksums {
			limit = "; data checksums are off"
		}
	}
	switch {
	case len(damaged) > 0:
		return "Pages: DAMAGED on " + strings.Join(damaged, ", ") + limit + "\n"
	case len(unknown) > 0:
		return "Pages: no recent check on " + strings.Join(unknown, ", ") + limit + "\n"
	}
	return "Pages: no damage found, checked " + ago(now, oldest) + limit + "\n"
}

// Pages formats `holdfast pages status`.
func Pages(s api.Status, now time.Time) string {
	rows := [][]string{{"NODE", "RESULT", "LAST CHECK", "READ", "RUNNING"}}
	var damage, notes []string
	for _, m := range DataMembers(s) {
		st := m.Pages
		if st == nil {
			rows = append(rows, []string{m.Node, "unknown", "", "", ""})
			notes = append(notes, m.Node+": the agent is unreachable or needs an upgrade")
			continue
		}
		row := []string{m.Node, "unknown", "never", "", ""}
		if !st.Last.Ended.IsZero() {
			row[1], row[2], row[3] = "no damage found", ago(now, st.Last.Ended), units.Bytes(st.Last.Bytes)
		}
		if st.Damaged() {
			row[1] = "DAMAGED"
		} else if st.Overdue {
			row[1] = "unknown"
		}
		if st.Running {
			row[4] = cmp.Or(st.Error, units.Bytes(st.Done)+" of "+units.Bytes(st.Total))
		}
		for _, f := range st.Damage {
			damage = append(damage, m.Node+": "+f.String())
		}
		if st.More {
			damage = append(damage, m.Node+": more relations than can be listed")
		}
		rows, notes = append(rows, row), append(notes, pageNotes(m, now)...)
	}
	if len(DataMembers(s)) == 1 {
		notes = append(notes, "there is no second copy to compare with, so a zeroed, missing or misplaced page may go unnoticed")
	}
	return command.Columns(rows) + command.BulletList("Damage", damage) + command.BulletList("Notes", notes) + damageProcedure(s)
}

func pageNotes(m api.Member, now time.Time) (notes []string) {
	st := m.Pages
	if !st.Scheduled {
		notes = append(notes, m.Node+": page_check.every is off")
	}
	if st.NoChecksums {
		notes = append(notes, m.Node+": data checksums are off, so only invalid headers and differences between members are noticed")
	}
	for _, peer := range st.Last.NotCompared {
		notes = append(notes, fmt.Sprintf("%s: not every page could be compared with %s", m.Node, peer))
	}
	if st.Found > 0 && !st.Damaged() {
		notes = append(notes, fmt.Sprintf("%s: damage that was found %s is gone, but check the disk (%s)", m.Node, ago(now, st.Latest.Found), st.Latest))
	}
	return notes
}

// damageProcedure returns the next steps, or "" if nothing is damaged.
func damageProcedure(s api.Status) string {
	var primaryDamaged, switchesOver bool
	var damaged, sound []api.Member // standbys and read replicas
	for _, m := range DataMembers(s) {
		switch {
		case m.Node == s.Primary:
			primaryDamaged = IsDamaged(m)
			switchesOver = primaryDamaged && m.Pages != nil && m.Pages.SwitchesOver
		case IsDamaged(m):
			damaged = append(damaged, m)
		case m.Promotable:
			sound = slices.Insert(sound, 0, m)
		case m.Role == api.RoleStandby && m.State == api.StateStreaming && !m.SameZone: // about to be synchronous
			sound = append(sound, m)
		}
	}
	repair := func(node string) []string {
		return []string{"holdfast fence " + node + " --yes", "holdfast pages repair " + node, "holdfast unfence " + node, "holdfast pages check " + node}
	}
	const noRewrite = " Until then, do not VACUUM, REINDEX or rewrite the damaged relations: that can destroy the good copies too."
	var why string
	var steps []string
	switch {
	case slices.ContainsFunc(s.Members, isDisputed):
		why = "Members have different versions of a page, and there is no majority. Start any member that is down. Otherwise choose the right version, as " + PagesManual + " describes."
	case switchesOver && len(sound) > 0:
		why = s.Primary + " switches over by itself as soon as a standby has passed a new check. The first command waits for that check. If " + s.Primary + " stays the primary, the last one says what to do." + noRewrite
		steps = []string{"holdfast pages check " + sound[0].Node, "holdfast pages status"}
	case primaryDamaged && len(sound) > 0:
		why = "Move the primary to a sound member now. " + s.Primary + " is then a damaged standby, and the last command says how it is rebuilt." + noRewrite
		steps = []string{"holdfast pages check " + sound[0].Node, "holdfast switchover " + sound[0].Node, "holdfast pages status"}
	case primaryDamaged && len(damaged) > 0:
		why = "No standby is sound. Repair one with the other members' pages. The last command then prints the next steps." + noRewrite
		steps = repair(damaged[0].Node)
	case primaryDamaged && len(DataMembers(s)) > 1:
		why = "No standby can take over. Repair the primary with the other members' pages. Writes stop while it is fenced." + noRewrite
		steps = repair(s.Primary)
	case primaryDamaged:
		why = "No other member has a copy. REINDEX a damaged index. For a table, restore the latest backup and its WAL, as " + PagesManual + " describes."
	case len(damaged) == 0:
		return ""
	case damaged[0].State == api.StateCloning:
		why = damaged[0].Node + " is being rebuilt, which replaces its damaged pages."
	case s.Paused || damaged[0].InS && len(s.S) <= s.K:
		why = damaged[0].Node + " is not rebuilt automatically while failover is paused or commits need it. Repair it in place; commits may wait while it is fenced."
		steps = repair(damaged[0].Node)
	case damaged[0].State != api.StateStreaming && damaged[0].Copying == nil:
		why = damaged[0].Node + " is not rebuilt automatically while it is not seen to stream, because the others cannot compare their pages with it. Run `holdfast reinit " + damaged[0].Node + "`, or repair it in place:"
		steps = repair(damaged[0].Node)
	default:
		why = damaged[0].Node + " is rebuilt automatically once a sound member has passed a new check. To repair it sooner, in place:"
		steps = repair(damaged[0].Node)
	}
	text := "\n" + command.WrapParagraphs(why) + "\n"
	for i, step := range steps {
		text += fmt.Sprintf("  %d. %s\n", i+1, step)
	}
	return text
}
