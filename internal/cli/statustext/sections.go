//go:build linux

package statustext

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/cli/archiveflags"
	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/text/units"
)

func diskTable(members []api.Member) string {
	rows := [][]string{{"DISK", "USED", "FREE", "DAYS UNTIL FULL"}}
	for _, m := range members {
		for _, v := range m.Disks {
			days := "measuring"
			if v.DaysUntilFull != nil {
				days = fmt.Sprintf("%.1f (+%s a day)", *v.DaysUntilFull, units.Bytes(int64(*v.Growth)))
			} else if v.Growth != nil {
				days = "not filling"
			}
			rows = append(rows, []string{m.Node + ":" + v.Name, fmt.Sprintf("%.0f%%", v.UsedPercent()), units.Bytes(v.Free), days})
		}
	}
	return command.OptionalTable(rows) + command.BulletList("Saved WAL", api.SavedWALNotes(members))
}

func certificateTable(members []api.Member) string {
	rows := [][]string{{"CERTIFICATE", "EXPIRES"}}
	for _, m := range members {
		for _, c := range m.Certificates {
			rows = append(rows, []string{m.Node + ":" + string(c.Kind), c.Expires.UTC().Format(time.DateOnly)})
		}
	}
	return command.OptionalTable(rows)
}

// archiveSummary returns the lines of `status` about the archive.
func archiveSummary(a api.ArchiveStatus, now time.Time) string {
	if a.URL == "" {
		if a.Command {
			return "Archive: through archive_command\n"
		}
		return ""
	}
	ago := func(t time.Time) string {
		if t.IsZero() {
			return "never"
		}
		return max(now.Sub(t), 0).Round(time.Second).String() + " ago"
	}
	text := "Archive: " + a.URL
	if a.Error != "" || a.Failure != "" {
		text += ", FAILING"
	}
	if a.LagSeconds != nil {
		text += fmt.Sprintf(", lag %.1f s", *a.LagSeconds)
	}
	if a.CopyURL != "" {
		text += "; last copied " + ago(a.LastCopy)
	}
	switch {
	case a.Unrestorable == api.BackupsNotListed, a.Backups == 0 && a.LagSeconds == nil:
		text += "\nBackups: not listed yet"
	case a.Backups == 0:
		text += "\nBackups: none known yet"
	default:
		text += "\nBackups: "
		if a.Error != "" || a.Failure != "" || a.Unrestorable != "" {
			text += "NOT CONFIRMED; last seen "
		}
		text += fmt.Sprintf("%d, newest %s", a.Backups, ago(a.LastBackup))
		if !a.LastFullBackup.IsZero() && a.LastFullBackup.Before(a.LastBackup) {
			text += ", last full " + ago(a.LastFullBackup)
		}
		text += ", last verified " + ago(a.LastVerified)
	}
	if j := a.Job; j != nil {
		text += fmt.Sprintf("; %s running on %s, %s", j.Op, j.Node, j.Phase)
		if j.Total > 0 {
			text += " " + archiveflags.PercentDone(j.Progress)
		}
	}
	return text + "\n"
}

// notifyLine is empty if no member notifies.
func notifyLine(s api.Status) string {
	var channels []string
	var withheld string
	for _, m := range s.Members {
		for _, to := range m.Notify.Receivers {
			text := string(to.Channel)
			if slices.ContainsFunc(s.Members, func(m api.Member) bool {
				return slices.ContainsFunc(m.Notify.Failures, func(f notify.Failure) bool { return f.Channel == to.Channel })
			}) {
				text += " FAILING"
			}
			if !slices.Contains(channels, text) {
				channels = append(channels, text)
			}
		}
		withheld = cmp.Or(withheld, m.Notify.PingWithheld)
	}
	if len(channels) == 0 {
		return ""
	}
	if withheld != "" {
		withheld = "; last ping WITHHELD, because " + withheld
	}
	return "Notifications: " + strings.Join(channels, ", ") + withheld + "\n"
}

func ProxyTable(s api.Status, now time.Time) string {
	rows := [][]string{{"PROXY", "HOST", "LISTEN", "POOL", "SESSIONS", "WAITING", "STATE"}}
	var notes strings.Builder
	for _, p := range s.Proxies {
		pool, sessions, waiting, state := "", fmt.Sprint(p.Sessions), fmt.Sprint(p.Waiting), "routing to "+p.Primary
		if p.Pooler != nil {
			pool = p.Pooler.Version
			if !p.Pooler.Isolated {
				pool += ", shared"
			}
		}
		switch {
		case !p.Connected:
			sessions, waiting, state = "", "", fmt.Sprintf("UNREACHABLE for %s", max(now.Sub(p.LastSeen), 0).Round(time.Second))
		case p.Problem != "":
			state = "UNHEALTHY: " + p.Problem
		}
		rows = append(rows, []string{p.Name, p.Host, p.Listen, pool, sessions, waiting, state})
		for _, text := range p.Refusals {
			if p.Connected && !strings.HasSuffix(p.Problem, text) {
				fmt.Fprintf(&notes, "Proxy %s on %s refused %s\n", p.Name, p.Host, text)
			}
		}
	}
	return command.OptionalTable(rows) + notes.String()
}
