package undo

import (
	"encoding/json"
	"fmt"
	"testing"

	"github.com/holdfast-db/holdfast/internal/postgres/xlog"
)

func TestParseXIDs(t *testing.T) {
	for text, want := range map[string]string{
		"7421": "7421 0", " 7421 .. 7899": "7421 7899", "4294974717": "7421 0",
		"": "", "2": "", "7421..": "", "5..6..7": "", "-5": "", "0x10": "",
	} {
		got := ""
		if first, last, err := ParseXIDs(text); err == nil {
			got = fmt.Sprint(first, last)
		}
		if got != want {
			t.Errorf("%q gives %q, want %q", text, got, want)
		}
	}
}

func FuzzParseXIDs(f *testing.F) {
	f.Add("7421..7899")
	f.Fuzz(func(t *testing.T, text string) {
		if first, _, err := ParseXIDs(text); err == nil && first < firstXID {
			t.Errorf("%q gives %d", text, first)
		}
	})
}

// The texts are version 1 of the marker, which stays in users' archives.
func TestMarkersInEffect(t *testing.T) {
	var markers []marker
	for i, text := range []string{
		`{"version":1,"xids":[10],"parts":["rows 1","rows 2"]}`,
		`{"version":1,"xids":[20],"parts":["rows 1"]}`, // takes back a part of the first
	} {
		m := marker{by: uint32(20 + 10*i), lsn: xlog.LSN(i)}
		if err := json.Unmarshal([]byte(text), &m); err != nil {
			t.Fatal(err)
		}
		markers = append(markers, m)
	}
	if got, want := fmt.Sprint(inEffect(markers)), "map[{10 rows 2}:20 {20 rows 1}:30]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestObstacle(t *testing.T) {
	rows, conflicts := []TableChange{{PutBack: 1}}, []TableChange{{PutBack: 1, Conflicts: 1}}
	for name, c := range map[string]struct {
		plan    Plan
		request Request
		refused bool
	}{
		"plain":              {plan: Plan{Tables: rows}},
		"nothing to do":      {},
		"conflicts":          {plan: Plan{Tables: conflicts}, request: Request{Partial: true}, refused: true},
		"skipped conflicts":  {plan: Plan{Tables: conflicts}, request: Request{SkipConflicts: true}},
		"only conflicts":     {plan: Plan{Tables: []TableChange{{Conflicts: 1}}}, request: Request{SkipConflicts: true}, refused: true},
		"a part":             {plan: Plan{Tables: rows, NotUndone: []string{"x"}}, request: Request{SkipConflicts: true}, refused: true},
		"an accepted part":   {plan: Plan{Tables: rows, NotUndone: []string{"x"}}, request: Request{Partial: true}},
		"no part":            {plan: Plan{NotUndone: []string{"x"}}, request: Request{Partial: true}, refused: true},
		"a part, once again": {plan: Plan{NotUndone: []string{"x"}, UndoneBy: 9}},
	} {
		if err := c.plan.Obstacle(c.request); (err != nil) != c.refused {
			t.Errorf("%s: %v", name, err)
		}
	}
}
