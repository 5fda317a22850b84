package released

import (
	"encoding/json"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// Leaves flattens JSON to its paths, with "=value" where the path matches pinned.
func Leaves(path string, doc json.RawMessage, pinned *regexp.Regexp) (out []string) {
	var object map[string]json.RawMessage
	var list []json.RawMessage
	switch {
	case json.Unmarshal(doc, &object) == nil:
		for key, v := range object {
			out = append(out, Leaves(path+"."+key, v, pinned)...)
		}
	case json.Unmarshal(doc, &list) == nil:
		for _, v := range list {
			out = append(out, Leaves(path+"[]", v, pinned)...)
		}
	case pinned.MatchString(path):
		out = append(out, path+"="+string(doc))
	}
	return append(out, path)
}

// Decode decodes a released JSON document. It fails the test for each value that T drops or changes,
// except under the retired keys.
func Decode[T any](t testing.TB, doc []byte, retired ...string) (v T) {
	t.Helper()
	if err := json.Unmarshal(doc, &v); err != nil {
		t.Fatalf("%v in %s", err, doc)
	}
	again, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	everything := regexp.MustCompile("")
	kept := Leaves("", again, everything)
	for _, leaf := range Leaves("", doc, everything) {
		isRetired := slices.ContainsFunc(retired, func(key string) bool { return strings.HasPrefix(strings.TrimPrefix(leaf, "."), key) })
		if !isRetired && !slices.Contains(kept, leaf) {
			t.Errorf("%T loses the released %s", v, leaf)
		}
	}
	return v
}
