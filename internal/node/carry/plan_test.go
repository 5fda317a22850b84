package carry

import "testing"

func TestAdvance(t *testing.T) {
	up, down := Sequence{Last: 33, IsCalled: true, Min: 1, Max: 100}, Sequence{Last: -33, IsCalled: true, Min: -100, Max: -1, Descending: true}
	at := func(last int64) Sequence { return Sequence{Last: last, IsCalled: true} }
	for name, c := range map[string]struct {
		restored   Sequence
		successors []Sequence
		last       int64
		isNamed    bool
	}{
		"further":                {up, []Sequence{at(41)}, 41, false},
		"restarted":              {up, []Sequence{at(2)}, 33, false},
		"descending":             {down, []Sequence{at(-41)}, -41, false},
		"descending, restarted":  {down, []Sequence{at(-2)}, -33, false},
		"called once":            {Sequence{Last: 1, Min: 1, Max: 100}, []Sequence{at(1)}, 1, false},
		"beyond the bounds":      {up, []Sequence{at(101)}, 33, true},
		"dropped":                {up, nil, 33, true},
		"dropped and made again": {up, []Sequence{{OID: 7, Last: 41, IsCalled: true}}, 41, true},
		"locked":                 {up, []Sequence{{IsUnread: true}}, 33, true},
		"renamed and made again": {up, []Sequence{at(50), at(41)}, 50, false},
	} {
		got, problem := advance(c.restored, c.successors)
		if got.Last != c.last || !got.IsCalled || (problem != "") != c.isNamed {
			t.Errorf("%s: got %+v and the problem %q", name, got, problem)
		}
	}
}
