package roles

import (
	"testing"

	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/report"
	"github.com/holdfast-db/holdfast/internal/node/pgimport/internal/state"
	"github.com/holdfast-db/holdfast/internal/postgres"
)

func TestKeptPasswordsBlockUntilTheyAreSet(t *testing.T) {
	hash := func(password string) string {
		h, err := postgres.SCRAMVerifier(password, "")
		if err != nil {
			t.Fatal(err)
		}
		return h
	}
	own := hash("own")
	for name, c := range map[string]struct {
		source, now, given string
		readable, blocks   bool
	}{
		"unreadable":              {"", own, "", false, true},
		"another hash":            {hash("theirs"), own, "", true, true},
		"another given password":  {"", own, "theirs", false, true},
		"the given password":      {"", own, "own", false, false},
		"the same hash":           {own, own, "", true, false},
		"no password on a source": {"", own, "", true, false},
		"none in the cluster":     {hash("theirs"), "", "", true, true},
		"set again":               {"", hash("own"), "", false, false},
	} {
		source := []Role{{Name: "app", Login: true, Password: c.source}}
		st := state.State{KeptSalts: newSets(source, []Role{{Name: "app", Password: own}}, nil, 15).KeptSalts()}
		st.Source.Params, st.Source.Password = map[string]string{"user": "app"}, c.given
		var r report.Report
		JudgePasswords(&r, newSets(source, []Role{{Name: "app", Password: c.now}}, nil, 15), st, c.readable)
		if (len(r.Obstacles) > 0) != c.blocks {
			t.Errorf("%s: %v", name, r.Obstacles)
		}
	}
}
