package wal

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

// Reserved is all that stands in a history file that only keeps its number from
// being used: a timeline that never began has no ancestors.
const Reserved = "# reserved by holdfast\n"

// HistoryName is the name of a timeline's history file.
func HistoryName(t cluster.Timeline) string { return fmt.Sprintf("%08X.history", uint32(t)) }

// ParseHistory reads the history file of timeline t: the branches that lead to
// t, t itself last. They carry no epochs. reserved says that t was never begun.
func ParseHistory(t cluster.Timeline, file []byte) (h []cluster.Branch, reserved bool, err error) {
	if string(file) == Reserved {
		return []cluster.Branch{{Timeline: t}}, true, nil
	}
	fork := cluster.LSN(0)
	for line := range bytes.Lines(file) {
		text := strings.TrimSpace(string(line))
		if text == "" || text[0] == '#' {
			continue
		}
		f := strings.Fields(text)
		if len(f) < 2 {
			return nil, false, fmt.Errorf("history of timeline %d: %q has no position", t, text)
		}
		n, err := strconv.ParseUint(f[0], 10, 32)
		if err != nil {
			return nil, false, fmt.Errorf("history of timeline %d: invalid timeline %q", t, f[0])
		}
		at, err := ParseLSN(f[1])
		if err != nil {
			return nil, false, fmt.Errorf("history of timeline %d: %w", t, err)
		}
		b := cluster.Branch{Timeline: cluster.Timeline(n), Fork: fork}
		if b.Timeline == 0 || b.Timeline >= t || cluster.LSN(at) < fork || len(h) > 0 && b.Timeline <= h[len(h)-1].Timeline {
			return nil, false, fmt.Errorf("history of timeline %d: entry %q is out of order", t, text)
		}
		h, fork = append(h, b), cluster.LSN(at)
	}
	return append(h, cluster.Branch{Timeline: t, Fork: fork}), false, nil
}

// FormatHistory is the history file of the last branch of h. why is its comment.
func FormatHistory(h []cluster.Branch, why string) []byte {
	var b bytes.Buffer
	for n := 0; n+1 < len(h); n++ {
		comment := "a former timeline"
		if n+2 == len(h) {
			comment = why
		}
		fmt.Fprintf(&b, "%d\t%s\t%s\n", h[n].Timeline, Text(h[n+1].Fork), comment)
	}
	return b.Bytes()
}
