package pod

import (
	"os"
	"path/filepath"
	"testing"
)

func TestOnlyChangedValuesApply(t *testing.T) {
	const base = "state: /s\nrun: /r\nidentity: /i\npostgres: {data: /d}\n"
	for name, c := range map[string]struct {
		pod, record string
		values      replicationValues
		mode        string
		k           int
	}{
		"an installation":                        {"mode: required\nk: 2", "", replicationValues{Mode: "required", K: 2}, "", 0},
		"a value before the first record":        {"", "", replicationValues{Mode: "preferred"}, "preferred", 0},
		"the defaults of an earlier chart":       {"mode: preferred\nk: 1", "", replicationValues{}, "", 0},
		"unchanged values of an earlier chart":   {"mode: preferred\nk: 1", "", replicationValues{Mode: "preferred", K: 1}, "", 0},
		"a change together with the chart":       {"mode: preferred\nk: 1", "", replicationValues{Mode: "required", K: 1}, "required", 0},
		"a plain upgrade":                        {"mode: preferred", `{"format":1,"mode":"required"}`, replicationValues{Mode: "required"}, "", 0},
		"back to the value of the installation":  {"mode: preferred", `{"format":1,"mode":"required"}`, replicationValues{Mode: "preferred"}, "preferred", 0},
		"removed values":                         {"", `{"format":1,"mode":"required","k":2}`, replicationValues{}, "", 0},
		"a value that was removed and came back": {"mode: required", `{"format":1}`, replicationValues{Mode: "required"}, "required", 0},
		"only k":                                 {"", `{"format":1,"mode":"preferred"}`, replicationValues{Mode: "preferred", K: 2}, "", 2},
	} {
		dir := t.TempDir()
		o := Options{Name: "db-0", Namespace: "shop", BaseConfig: filepath.Join(dir, "values.yaml"), Config: filepath.Join(dir, "node.yaml")}
		if err := os.WriteFile(o.BaseConfig, []byte(base+c.pod), 0o600); err != nil {
			t.Fatal(err)
		}
		config, err := o.nodeConfig()
		if err == nil {
			config, err = o.writeConfig(config)
		}
		if err != nil {
			t.Fatal(err)
		}
		before := (&platform{config: config}).earlierReplication(secret{Data: map[string][]byte{replicationKey: []byte(c.record)}})
		if mode, k := c.values.changedSince(before); mode != c.mode || k != c.k {
			t.Errorf("%s: applies mode %q and k %d, want %q and %d", name, mode, k, c.mode, c.k)
		}
	}
}
