package compat

import (
	"os"
	"regexp"
	"slices"
	"testing"

	"github.com/goccy/go-yaml"

	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

// TestChartValues checks that the chart still has every released value, and that its schema
// still allows every released key and choice.
func TestChartValues(t *testing.T) {
	for file, pinned := range map[string]string{"values.yaml": "^$", "values.schema.json": `\.enum\[\]$`} {
		today, err := os.ReadFile("../../../packaging/helm/holdfast/" + file)
		if err != nil {
			t.Fatal(err)
		}
		re := regexp.MustCompile(pinned)
		have := leaves("", toJSON(t, today), re)
		for _, leaf := range leaves("", toJSON(t, released.Second.Read(t, "chart/"+file)), re) {
			if !slices.Contains(have, leaf) {
				t.Errorf("%s no longer has %s", file, leaf)
			}
		}
	}
}

func toJSON(t *testing.T, text []byte) []byte {
	t.Helper()
	b, err := yaml.YAMLToJSON(text)
	if err != nil {
		t.Fatal(err)
	}
	return b
}
