package dumptoc

import (
	"fmt"
	"strings"
	"testing"
)

var roles = map[string]bool{"holdfast": true, "app": false, "x holdfast": false}

const listing = ";\n; Selected TOC Entries:\n;\n" +
	"215; 1259 16385 TABLE public my table app\n;\tdepends on: 5 7\n" +
	"216; 1259 16390 TABLE public t x holdfast\n" +
	"217; 1259 16391 INDEX public i holdfast\n" +
	"218; 2605 16392 CAST - CAST (a AS b) \n" +
	"219; 0 0 ACL public TABLE t app\n"

func TestParse(t *testing.T) {
	var got string
	for _, e := range Parse(listing, roles) {
		got += fmt.Sprintf("%d|%s|%s|%s|%v|%t\n", e.ID, e.Key(), e.Title, e.Owner, e.Needs, e.Privileged)
	}
	const want = `215|1259 16385 TABLE|TABLE public my table|app|[5 7]|false
216|1259 16390 TABLE|TABLE public t|x holdfast|[]|false
217|1259 16391 INDEX|INDEX public i|holdfast|[]|true
218|2605 16392 CAST|CAST - CAST (a AS b)||[]|true
219|ACL public TABLE t|ACL public TABLE t|app|[]|true
`
	if got != want {
		t.Errorf("got:\n%swant:\n%s", got, want)
	}
}

// No name makes an ordinary role's table privileged.
func FuzzParse(f *testing.F) {
	f.Add("t holdfast")
	f.Add("x")
	f.Fuzz(func(t *testing.T, name string) {
		Parse(name, roles)
		line := "1; 1259 2 TABLE public " + strings.ReplaceAll(name, "\n", " ") + " app"
		if entries := Parse(line, roles); len(entries) != 1 || entries[0].Privileged || entries[0].Owner != "app" {
			t.Errorf("%q gives %+v", line, entries)
		}
	})
}
