package pgsettings

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
)

func TestParseSet(t *testing.T) {
	for arg, want := range map[string]string{
		"TimeZone=UTC": "map[timezone:UTC]", "a = '8MB'": "map[a:8MB]", "a=%m u=%u ": "map[a:%m u=%u ]", "a=": "map[a:]",
		"a='it''s'": "map[a:it's]", "a='x', 'y'": "map[a:'x', 'y']", "a": "map[]", "=1": "map[]",
	} {
		if c, err := ParseSet([]string{arg}, nil, false); fmt.Sprint(c.Set) != want || (err != nil) != (want == "map[]") {
			t.Errorf("%q: got %v, %v; want %s", arg, c.Set, err, want)
		}
	}
}

func TestApply(t *testing.T) {
	s := cluster.Settings{Revision: 1, Values: map[string]string{"a": "1"}, HBA: []string{"x", "y"}}
	for want, c := range map[string]Change{
		"{1 map[a:1] [x y]}":   {Set: map[string]string{"a": "1"}, AddHBA: []string{"x"}},
		"{2 map[a:2] [x y z]}": {Set: map[string]string{"a": "2"}, AddHBA: []string{"z"}},
		"{2 map[a:1] [y x]}":   {AddHBA: []string{"y"}, First: true},
		"{2 map[] [y]}":        {Unset: []string{"a"}, RemoveHBA: []string{"x"}},
		"b is not set":         {Unset: []string{"b"}},
		`passwd=*** z" is not`: {RemoveHBA: []string{`ldapbindpasswd="a b" z`}},
		"limited to 32 kB":     {Set: map[string]string{"b": strings.Repeat("x", maxSize)}},
	} {
		if got := fmt.Sprint(c.Apply(s)); !strings.Contains(got, want) {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}

// FuzzSetUnset checks that whatever is set survives storage and can be unset by the same words.
func FuzzSetUnset(f *testing.F) {
	f.Add("Work_Mem = '8MB'", "host  \"a  b\"\tall all md5")
	f.Fuzz(func(t *testing.T, arg, rule string) {
		set, err := ParseSet([]string{arg}, []string{rule}, false)
		s, tooLarge := set.Apply(cluster.Settings{})
		if err != nil || tooLarge != nil {
			return
		}
		var stored cluster.Settings
		if b, err := json.Marshal(s); err != nil || json.Unmarshal(b, &stored) != nil || !Equal(s, stored) {
			t.Fatalf("%v was stored as %v", s, stored)
		}
		name, _, _ := strings.Cut(arg, "=")
		unset, _ := ParseUnset([]string{name}, []string{rule})
		if s, err = unset.Apply(stored); err != nil || len(s.Values)+len(s.HBA) > 0 {
			t.Errorf("left %v: %v", s, err)
		}
	})
}
