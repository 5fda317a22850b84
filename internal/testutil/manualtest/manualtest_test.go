package manualtest

import (
	"slices"
	"testing"
)

const sample = "# Title\n\n## One\n\n1. `holdfast restore` needs `--to`. Run `holdfast status`, then `holdfast dsn`.\n\n" +
	"   ```console\n   $ holdfast restore \\\n     --to x\n   Restored.\n   ```\n\n## Two\n\n```sh\n## a comment\nls\n```\n"

func TestUnusedBlocks(t *testing.T) {
	p := &Page{t: t, blocks: parse(sample)}
	expect := func(want ...string) {
		t.Helper()
		var got []string
		for _, b := range p.unused() {
			got = append(got, b.Text)
		}
		if !slices.Equal(got, want) {
			t.Errorf("unused: %q, want %q", got, want)
		}
	}
	const restore, list = "holdfast restore \\\n  --to x\n", "## a comment\nls\n"
	expect("holdfast restore", "holdfast status", "holdfast dsn", restore, list)
	if b := p.Block("Restored"); b.Section != "One" || b.Text != restore || b.Output != "Restored.\n" {
		t.Errorf("got %+v", b)
	}
	p.Span("holdfast status")
	expect("holdfast dsn", list)
	p.Omit("holdfast dsn", "an example")
	p.Scripts("Tw")
	expect()
}

func TestMatch(t *testing.T) {
	const got = "NODE  ROLE     LAG\na     primary  12 kB\nnoise\nDone in 1.5 s (3 tables).\n"
	for want, ok := range map[string]bool{
		"NODE ROLE …\n\n...\na primary 1.2 GB\nDone in 4 min (3 tables).": true,
		"Done in …":                  true,
		"a standby":                  false,
		"a prim":                     false,
		"primary":                    false,
		"Done in 1.5 s (4 tables).":  false,
		"Done in …\na primary 12 kB": false,
	} {
		if err := Match(got, want); (err == nil) != ok {
			t.Errorf("%q: got %v", want, err)
		}
	}
}
