package jsonsize

import "testing"

func TestOf(t *testing.T) {
	for text, want := range map[string]Size{
		``:                               {},
		`[ ]`:                            {},
		`[{}, {}, {}]`:                   {Values: 3, Items: 3},
		`[0,null,[]]`:                    {Values: 3, Items: 3},
		`{"a": 1, "b": 2}`:               {Values: 2, Items: 1},
		`{"a": {"a": {"a": {}}}}`:        {Values: 3, Items: 3},
		`{"a,[{:": "\",[1,2]\\", "":[]}`: {Values: 2, Items: 1},
		`["unfinished\`:                  {Values: 1, Items: 1},
	} {
		if got := Of([]byte(text)); got != want {
			t.Errorf("%s: got %+v, want %+v", text, got, want)
		}
	}
}
