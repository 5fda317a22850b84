package alarm

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
)

var rewrite = flag.Bool("rewrite", false, "write the manual's tables and the alert rules from the definitions")

const (
	repository      = "../../"
	troubleshooting = "docs/cluster/troubleshooting.md"
)

// TestGenerated compares each generated part of a file with the definitions. `make docs` rewrites them.
func TestGenerated(t *testing.T) {
	for _, part := range []struct{ file, source, text string }{
		{troubleshooting, "alarm.Replication", actionTable(Replication, "docs/cluster")},
		{troubleshooting, "alarm.Host", actionTable(Host, "docs/cluster")},
		{troubleshooting, "alarm.Backups", actionTable(Backups, "docs/cluster")},
		{troubleshooting, "alarm.Slots", actionTable(Slots, "docs/cluster")},
		{"docs/sqlite.md", "alarm.SQLite", actionTable(SQLite, "docs")},
		{"docs/notifications.md", "alarm.Derived", causeTable(Derived)},
		{"docs/notifications.md", "alarm.SQLiteDerived", causeTable(SQLiteDerived)},
		{"packaging/monitoring/alerts.yml", "internal/alarm", clusterAlerts()},
		{"packaging/monitoring/sqlite-alerts.yml", "internal/alarm", sqliteAlerts()},
	} {
		file, err := os.ReadFile(repository + part.file)
		if err != nil {
			t.Fatal(err)
		}
		at := regexp.MustCompile(`(?m)generated from ` + part.source + `(?: -->)?\n((?:.*\n)*?).*end of generated`).FindSubmatchIndex(file)
		switch {
		case at == nil:
			t.Errorf("%s has no part that is generated from %s", part.file, part.source)
		case string(file[at[2]:at[3]]) == part.text:
		case !*rewrite:
			t.Errorf("%s differs from %s: edit the definitions, and run `make docs`", part.file, part.source)
		default:
			if err := os.WriteFile(repository+part.file, slices.Replace(file, at[2], at[3], []byte(part.text)...), 0o644); err != nil {
				t.Fatal(err)
			}
		}
	}
}

var pagePath = regexp.MustCompile(`docs/[\w/-]+\.md`)

// actionTable is for a page in dir.
func actionTable(g Group, dir string) string {
	text := "\n| Kind | Severity | Meaning | Action |\n|---|---|---|---|\n"
	for _, kind := range g.Kinds {
		d := kind.Definition()
		action := pagePath.ReplaceAllStringFunc(d.Action, func(path string) string {
			page, _ := os.ReadFile(repository + path) // archtest finds a dead link
			title, _, _ := strings.Cut(strings.TrimPrefix(string(page), "# "), "\n")
			link, _ := filepath.Rel(dir, path)
			return fmt.Sprintf("[%s](%s)", title, link)
		})
		text += fmt.Sprintf("| `%s` | %s | %s | %s |\n", kind, d.Severity, d.Cause, strings.TrimSpace(action+" "+d.More))
	}
	return text + "\n"
}

func causeTable(g Group) string {
	text := "\n| Kind | Meaning |\n|---|---|\n"
	for _, kind := range g.Kinds {
		text += fmt.Sprintf("| `%s` | %s |\n", kind, kind.Definition().Cause)
	}
	return text + "\n"
}

// anyOf returns a regular expression for the kinds that pass the test.
func anyOf(kinds []Kind, test func(Definition) bool) string {
	return strings.Join(Names(slices.DeleteFunc(slices.Clone(kinds), func(k Kind) bool { return !test(k.Definition()) })), "|")
}

// clusterAlerts fires one rule for each alarm. The warning is by exclusion, so that it covers the kinds of a later release.
func clusterAlerts() string {
	const rule = `      - alert: %s
        expr: holdfast_alarm{kind%s"%s"} == 1
        for: %s
        labels: {severity: %s}
        annotations:
          summary: "{{ $labels.cluster }}/{{ $labels.node }} has the alarm {{ $labels.kind }}. Run ` + "`holdfast status`" + `."
`
	critical := anyOf(OfMembers(nil), func(d Definition) bool { return d.Severity == Critical && !d.OwnAlert })
	own := anyOf(OfMembers(nil), func(d Definition) bool { return d.OwnAlert })
	return fmt.Sprintf(rule, "HoldfastCriticalAlarm", "=~", critical, "1m", Critical) + "\n" + fmt.Sprintf(rule, "HoldfastAlarm", "!~", critical+"|"+own, "5m", Warning)
}

func sqliteAlerts() string {
	rule := func(comment, expr, wait, waited string) string {
		text := fmt.Sprintf("      # %s\n      - alert: HoldfastSQLiteAlarm\n        expr: %s\n", comment, expr)
		if wait != "" {
			text += "        for: " + wait + "\n"
		}
		if waited != "" {
			waited = ", waited: " + waited
		}
		return text + "        labels: {severity: critical" + waited + "}\n        annotations:\n" +
			"          summary: \"{{ $labels.alarm }} at {{ $labels.instance }}. Run `holdfast sqlite status {{ $labels.replica }}`.\"\n"
	}
	where := func(operator string, test func(Definition) bool) string {
		return fmt.Sprintf(`holdfast_sqlite_alarm{alarm%s"%s"}`, operator, anyOf(SQLite.Kinds, test))
	}
	rules := []string{
		rule(`No "for": most scrapes of a crash loop fail. The range bridges them.`,
			"max_over_time("+where("=~", func(d Definition) bool { return d.AtOnce })+"[2m]) == 1", "", ""),
		rule("One short outage of the bucket pages nobody. Several add up to more than 30 s.",
			"sum_over_time("+where("=~", func(d Definition) bool { return d.Memory > 0 && !d.AtOnce })+"[5m:5s]) * 5 > 30", "", "30s of 5m"),
		rule(`A start or a migration raises some of the other alarms for a moment. Keep "for" above the scrape interval.`,
			where("!~", func(d Definition) bool { return d.AtOnce || d.Memory > 0 || d.PageAfter > 0 })+" == 1", "30s", "30s"),
	}
	waits := map[time.Duration]bool{}
	for _, kind := range SQLite.Kinds {
		waits[kind.Definition().PageAfter] = true
	}
	delete(waits, 0)
	for _, wait := range slices.Sorted(maps.Keys(waits)) {
		minutes := fmt.Sprintf("%.0fm", wait.Minutes())
		rules = append(rules, rule("Ordinary work such as a standby's reboot raises these, and they cost no commits.",
			where("=~", func(d Definition) bool { return d.PageAfter == wait })+" == 1", minutes, minutes))
	}
	return strings.Join(rules, "\n")
}

func TestDefinitionsAreComplete(t *testing.T) {
	for kind, d := range definitions {
		if d.Cause == "" || d.Meaning == "" || d.Action == "" {
			t.Errorf("%s needs a Cause, a Meaning and an Action", kind)
		}
		for _, cause := range d.CausedBy {
			if _, known := definitions[cause]; !known || cause == kind {
				t.Errorf("%s is caused by %s, which is no other alarm", kind, cause)
			}
		}
	}
}
