//go:build linux

package cli

import (
	"fmt"
	"time"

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
	return optionalTable(rows) + bulletList("Saved WAL", api.SavedWALNotes(members))
}

func certificateTable(members []api.Member) string {
	rows := [][]string{{"CERTIFICATE", "EXPIRES"}}
	for _, m := range members {
		for _, c := range m.Certificates {
			rows = append(rows, []string{m.Node + ":" + string(c.Kind), c.Expires.UTC().Format(time.DateOnly)})
		}
	}
	return optionalTable(rows)
}

// optionalTable omits a table that has only its header.
func optionalTable(rows [][]string) string {
	if len(rows) == 1 {
		return ""
	}
	return "\n" + columns(rows)
}
