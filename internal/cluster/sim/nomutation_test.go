//go:build !mutations

package sim

import (
	"bytes"
	"os"
	"reflect"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cluster"
	"github.com/holdfast-db/holdfast/internal/testutil/testbin"
)

func mutation(t *testing.T) cluster.Mutation {
	if *mutant != "" {
		t.Fatal("-mutation needs -tags mutations")
	}
	return cluster.Correct
}

func TestUntaggedCoreIgnoresMutations(t *testing.T) {
	want := Run(Generate(49), nil)
	for m := cluster.Correct + 1; m < cluster.MutationEnd; m++ {
		s := Generate(49)
		s.Mutation = m
		if got := Run(s, nil); !reflect.DeepEqual(got, want) {
			t.Errorf("mutation %d changes the run: %s", m, got.Broken)
		}
	}
}

func TestUntaggedBinaryHasNoMutations(t *testing.T) {
	binary, err := os.ReadFile(testbin.Build(t))
	if err != nil {
		t.Fatal(err)
	}
	for text, want := range map[string]bool{
		"cluster.(*machine).propose": true, // control: function names can be found
		// Functions that only mutated branches call.
		"cluster.(*machine).editS":           false,
		"cluster.(*machine).nameUnrecruited": false,
		// The table of names.
		"naming-drops-x":    false,
		"quorum-off-by-one": false,
	} {
		if got := bytes.Contains(binary, []byte(text)); got != want {
			t.Errorf("binary contains %q: %v, want %v", text, got, want)
		}
	}
}
