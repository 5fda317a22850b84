//go:build linux

package statustext

import (
	"cmp"
	"slices"
	"strings"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cluster/pgsettings"
	"github.com/holdfast-db/holdfast/internal/node/api"
)

// memberRows is a table whose last column lists the members that a row applies to.
type memberRows [][]string

func (t *memberRows) add(member string, cells ...string) { t.addFrom(0, member, cells...) }

// addFrom shares no row before first, and returns the index after the member's row.
func (t *memberRows) addFrom(first int, member string, cells ...string) int {
	for i, row := range (*t)[first:] {
		if slices.Equal(row[:len(cells)], cells) {
			row[len(cells)] += ", " + member
			return first + i + 1
		}
	}
	*t = append(*t, append(cells, member))
	return len(*t)
}

func Settings(l api.SettingsList) string {
	settings, rules := memberRows{{"SETTING", "VALUE", "SOURCE", "MEMBERS"}}, memberRows{{"PG_HBA RULE", "SOURCE", "MEMBERS"}}
	add := func(member, source string, values map[string]string, hba []string) {
		for name, value := range values {
			settings.add(member, name, cmp.Or(value, "''"), source)
		}
		next := 0
		for _, rule := range hba {
			next = rules.addFrom(next, member, pgsettings.Redact(rule), source)
		}
	}
	for _, m := range l.Members {
		add(m.Node, "ALTER SYSTEM", m.AlterSystem, nil)
	}
	add("all", "config set", l.Settings, l.HBA)
	for _, m := range l.Members {
		add(m.Node, "node.yaml", m.Settings, m.HBA)
	}
	for _, m := range l.Members {
		add(m.Node, "postgresql.conf", m.ConfFile, nil)
	}
	slices.SortStableFunc(settings[1:], func(a, b []string) int { return cmp.Compare(a[0], b[0]) })
	return command.Columns(settings) + "\n" + command.Columns(rules) + "\nOn each member, the first row that applies wins.\n" + MemberSettingsNotes(l.Members)
}

func MemberSettingsNotes(members []api.MemberReply) string {
	var notes settingsNotes
	var errs []string
	for _, m := range members {
		notes.add(m.Node, m.SettingsStatus)
		if m.Error != "" {
			errs = append(errs, m.Node+": "+m.Error)
		}
	}
	return command.BulletList("Notes", append(errs, notes.lines()...))
}

// settingsNotes groups members with the same pending or overridden settings.
type settingsNotes struct{ rows memberRows }

func (n *settingsNotes) add(member string, s api.SettingsStatus) {
	if pending := s.Pending(); len(pending) > 0 {
		n.rows.add(member, "pending restart for "+strings.Join(pending, ", "), "run `holdfast restart --rolling`")
	}
	for _, name := range s.Overridden {
		n.rows.add(member, "ALTER SYSTEM overrides the cluster-wide "+name, "run `ALTER SYSTEM RESET "+name+"` and `holdfast config reload` there")
	}
}

func (n *settingsNotes) lines() (lines []string) {
	for _, row := range n.rows {
		lines = append(lines, row[0]+" on "+row[2]+": "+row[1])
	}
	return lines
}
