package config

import (
	"strings"
	"testing"
)

func TestDefaultMode(t *testing.T) {
	for _, c := range []struct {
		members   string // a zone, w for a witness or r for a read replica
		k         int
		crossZone bool
		whyNot    string
	}{
		{"x", 1, false, "has 1"},
		{"x x w", 1, false, "has 2"},
		{"x x r", 1, false, "has 2"},
		{"x x x", 1, true, ""},
		{"x x x", 2, false, "needs 4"},
		{"x x x x", 2, false, ""},
		{"x y z", 1, true, ""},
		{"x x y", 1, true, "only y"},
		{"x x y", 1, false, ""},
		{"x x x y r", 2, true, "only y"},
		{"x x y y w", 2, true, ""},
	} {
		n := Node{K: c.k, CrossZone: c.crossZone}
		for m := range strings.FieldsSeq(c.members) {
			n.Members = append(n.Members, Member{Name: m, Zone: m, Witness: m == "w", Reader: m == "r"})
		}
		mode, whyNot := n.DefaultMode()
		if (mode == ModeRequired) != (c.whyNot == "") || !strings.Contains(whyNot, c.whyNot) {
			t.Errorf("%+v: got %s, %q", c, mode, whyNot)
		}
	}
}

func TestOmittedModeStaysOmitted(t *testing.T) {
	for text, want := range map[string]bool{goodNode: false, goodNode + "\nmode: preferred\n": true} {
		n, err := ParseNode("node.yaml", []byte(text))
		if err != nil {
			t.Fatal(err)
		}
		saved, _ := n.Text()
		again, err := ParseNode("node.yaml", saved)
		if err != nil || n.ModeGiven() != want || again.ModeGiven() != want {
			t.Errorf("want a given mode to be %t in %s: %v", want, saved, err)
		}
	}
}
