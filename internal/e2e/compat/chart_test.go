package compat

import (
	"os"
	"regexp"
	"slices"
	"testing"

	"github.com/goccy/go-yaml"

	"github.com/holdfast-db/holdfast/internal/testutil/released"
)

const chartDir = "../../../packaging/helm/holdfast/"

// TestChartValues checks that the chart still has every released value, and that its schema
// still allows every released key and choice.
func TestChartValues(t *testing.T) { released.EachWith(t, "chart", testChartValues) }

func testChartValues(t *testing.T, r released.Release) {
	for file, pinned := range map[string]string{"values.yaml": "^$", "values.schema.json": `\.enum\[\]$`} {
		today, err := os.ReadFile(chartDir + file)
		if err != nil {
			t.Fatal(err)
		}
		re := regexp.MustCompile(pinned)
		have := released.Leaves("", toJSON(t, today), re)
		for _, leaf := range released.Leaves("", toJSON(t, r.Read(t, "chart/"+file)), re) {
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
