package report

import (
	"fmt"
	"strings"

	"github.com/holdfast-db/holdfast/internal/lab/result"
)

// cellIDs are the anchors of cells, stable for a cell across reports of the same study.
type cellIDs map[*result.Cell]string

func newCellIDs(groups []result.Group) cellIDs {
	ids := cellIDs{}
	used := map[string]int{}
	for i := range groups {
		base := groupID(&groups[i])
		used[base]++
		for _, c := range groups[i].Cells {
			id := fmt.Sprintf("%s-r%d", base, c.Repetition)
			used[id]++
			if n := used[id]; n > 1 {
				id = fmt.Sprintf("%s-%d", id, n)
			}
			ids[c] = id
		}
	}
	return ids
}

// of lists the anchors of a group's cells.
func (ids cellIDs) of(g *result.Group) []string {
	var out []string
	for _, c := range g.Cells {
		out = append(out, ids[c])
	}
	return out
}

func groupID(g *result.Group) string {
	parts := []string{g.Setup, result.DiskLabel(g.Params), g.Experiment}
	for _, k := range []string{"clients", "mode", "pattern", "call", "direct", "lag_ms", "interval_ms"} {
		if v := result.ParamText(g.Params[k]); v != "" && v != "0" && v != "false" {
			parts = append(parts, strings.TrimSuffix(k, "_ms")+v)
		}
	}
	parts = append(parts, g.Extra)
	if !g.Simulated {
		parts = append(parts, "real")
	}
	return slug(strings.Join(parts, " "))
}

// slug keeps letters and digits, so that an id needs no escaping anywhere.
func slug(s string) string {
	var b strings.Builder
	for _, r := range strings.ToLower(s) {
		switch {
		case r >= 'a' && r <= 'z', r >= '0' && r <= '9':
			b.WriteRune(r)
		case b.Len() > 0 && !strings.HasSuffix(b.String(), "-"):
			b.WriteByte('-')
		}
	}
	return "cell-" + strings.Trim(b.String(), "-")
}
