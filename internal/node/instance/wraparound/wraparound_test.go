package wraparound

import (
	"strings"
	"testing"
)

func TestWarning(t *testing.T) {
	for want, u := range map[string]Usage{
		"":                             {Counter{499e6, "a", 200e6}, Counter{799e6, "b", 400e6}, memberFiles / 2},
		"1643 million transaction IDs": {Transactions: Counter{501e6, "a", 200e6}},
		"643 million transaction IDs":  {Transactions: Counter{1501e6, "a", 2000e6}},
		"0 million transaction IDs":    {Transactions: Counter{1<<31 - 1, "a", 200e6}},
		"1343 million multixact IDs":   {Multixacts: Counter{801e6, "b", 400e6}},
		"75 % of the multixact member": {MemberFiles: memberFiles * 3 / 4},
	} {
		if got := u.Warning(nil); !strings.HasPrefix(got, want) || (got == "") != (want == "") {
			t.Errorf("%+v: got %q, want %q", u, got, want)
		}
	}
}
