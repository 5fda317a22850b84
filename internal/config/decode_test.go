package config

import (
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/goccy/go-yaml"
	"golang.org/x/text/encoding/unicode"
)

func mustNode(t *testing.T, text string) *Node {
	t.Helper()
	n, err := ParseNode("node.yaml", []byte(text))
	if err != nil {
		t.Fatal(err)
	}
	n.source = nil
	return n
}

func TestNodeSpellings(t *testing.T) {
	for _, c := range []struct{ typed, canonical string }{
		{"mode: Required\nprofile: FAST", "mode: required\nprofile: fast"},
		{"timing: {degrade: 1min, remove: 1.5 Seconds}", "timing: {degrade: 1m0s, remove: 1.5s}"},
		{"http: {listen: Off}", "http: {listen: off}"},
		{"k: 1.0", ""}, {"k: '1'", ""}, {"k: 01", ""}, {"k: !!int 1", ""}, {"k:", ""}, {"---\n", ""},
		{"# k\xf6ln\u00a0", ""},
	} {
		if got, want := mustNode(t, goodNode+c.typed), mustNode(t, goodNode+c.canonical); !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %+v, want %+v", c.typed, got, want)
		}
	}
	utf16, err := unicode.UTF16(unicode.BigEndian, unicode.UseBOM).NewEncoder().String(goodNode)
	if err != nil {
		t.Fatal(err)
	}
	for _, text := range []string{
		utf16, "\ufeff" + goodNode, "%YAML 1.2\n---\n" + goodNode, strings.ReplaceAll(goodNode, "\n", "\r\n"),
		strings.Replace(goodNode, "true", "yes", 1), strings.Replace(goodNode, "hba:\n    -", "hba:", 1),
	} {
		if got := mustNode(t, text); !reflect.DeepEqual(got, mustNode(t, goodNode)) {
			t.Errorf("%q: got %+v", text, got)
		}
	}
}

func TestTextStaysAsTyped(t *testing.T) {
	for _, text := range []string{"01", "1.10", "0x1F", "1e3", "2024_01", "+1", "True", "no", ".inf", "12:30", "2024-01-02", "a\tb", "a\u00a0b"} {
		n := mustNode(t, strings.NewReplacer("fra", text, "shared_buffers: 2GB", "app.label: "+text).Replace(goodNode))
		shown, err := yaml.Marshal(n)
		if err != nil {
			t.Fatal(err)
		}
		for _, n := range []*Node{n, mustNode(t, string(shown))} {
			if zone, setting := n.Members[0].Zone, n.Postgres.Settings["app.label"]; zone != text || setting != text {
				t.Errorf("%q became zone %q and setting %q", text, zone, setting)
			}
		}
	}
}

func TestSettingsInYAMLNotation(t *testing.T) {
	n := mustNode(t, strings.Replace(goodNode, "shared_buffers: 2GB", "{work_mem: 10_000, max_connections: 200.0, log_file_mode: 0o600, a.b: '1_000'}", 1))
	want := map[string]string{"work_mem": "10000", "max_connections": "200", "log_file_mode": "384", "a.b": "1_000"}
	if !reflect.DeepEqual(n.Postgres.Settings, want) {
		t.Errorf("got %v, want %v", n.Postgres.Settings, want)
	}
}

func TestNonBreakingSpaceAnywhere(t *testing.T) {
	for i, r := range goodNode {
		rest := goodNode[i:]
		if r != ' ' && r != '\n' {
			continue
		}
		_, err := ParseNode("f", []byte(goodNode[:i]+"\u00a0"+strings.TrimPrefix(rest, " ")))
		line := fmt.Sprintf("f: [%d:", strings.Count(goodNode[:i], "\n")+1)
		if err == nil || !strings.HasPrefix(err.Error(), line) || !strings.Contains(err.Error(), "non-breaking space") {
			t.Errorf("at byte %d, %s: %v", i, line, err)
		}
	}
}

func TestStudySpellings(t *testing.T) {
	parse := func(experiments string) *Study {
		s, err := ParseStudy("f", []byte("study: x\nsetups: {setup: PG-Any1}\nexperiments:\n"+experiments))
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	typed := parse(`
- &e {experiment: Commit, seconds: 30s, clients: 8, via: TCP, setups: pg-any1}
- seconds: 1min 30s
  <<: *e
- <<: [{via: socket}, *e]
  experiment: flush
- {experiment: freeze, lag_ms: [1.5s, 20], memory: 1.5GB, payload: 1kb, promote: no, hold: 500ms, rate: 1_000}
`)
	want := parse(`
- {experiment: commit, seconds: 30, clients: [8], via: tcp, setups: [pg-any1]}
- {experiment: commit, seconds: 90, clients: [8], via: tcp, setups: [pg-any1]}
- {experiment: flush, seconds: 30, clients: [8], via: socket, setups: [pg-any1]}
- {experiment: freeze, lag_ms: [1500, 20], memory: 1536, payload: 1024, promote: [false], hold: 0.5, rate: 1000}
`)
	if !reflect.DeepEqual(typed.Experiments, want.Experiments) {
		t.Errorf("got  %+v\nwant %+v", typed.Experiments, want.Experiments)
	}
	if err := typed.Unused(2, []string{"experiment"}); err != nil {
		t.Errorf("merged keys count as unused: %v", err)
	}
	if typed.Unused(0, []string{"experiment"}) == nil {
		t.Error("an anchor hides unused keys")
	}
}

// The YAML library's own decoder is the reference for files in canonical form.
func TestBuiltinStudiesMatchLibrary(t *testing.T) {
	files, err := filepath.Glob("../lab/studies/*.yaml")
	if err != nil || len(files) == 0 {
		t.Fatal(files, err)
	}
	for _, name := range files {
		data, err := ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		var got, want Study
		if _, err := decodeFile(name, data, &got, "empty"); err != nil {
			t.Fatal(err)
		}
		if yaml.Unmarshal(data, &want) == nil && !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %+v, want %+v", name, got, want)
		}
	}
}

func TestParseBytes(t *testing.T) {
	for text, want := range map[string]int64{
		"10gb": 10 << 30, "10GiB": 10 << 30, "10 G": 10 << 30, "10Gi": 10 << 30, "1.5GB": 3 << 29, "2KB": 2048, "7B": 7, "1TB": 1 << 40,
		"10": 0, "1,5GB": 0, "-1GB": 0, "0GB": 0, "1024TB": 0, "GB": 0,
	} {
		if got, err := ParseBytes(text); got != want || (err != nil) != (want == 0) {
			t.Errorf("%s: got %d, %v; want %d", text, got, err, want)
		}
	}
}

func TestLimits(t *testing.T) {
	bomb, merges, stairs := "a0: &a0 x\n", "a0: &a0 {x: 1}\n", ""
	for i := range 60 {
		bomb += fmt.Sprintf("a%d: &a%[1]d [*a%d, *a%[2]d]\n", i+1, i)
		merges += fmt.Sprintf("a%d: &a%[1]d {<<: [*a%d, *a%[2]d]}\n", i+1, i)
		stairs += strings.Repeat(" ", i) + "a:\n"
	}
	for text, want := range map[string]string{
		bomb: "aliases expand", merges: "aliases expand", stairs: "levels deep",
		`"` + strings.Repeat("\t", 10_000):  "tabs in one line",
		strings.Repeat("[", 10_000):         "levels deep",
		strings.Repeat("- ", 10_000):        "levels deep",
		strings.Repeat("- a\n", maxTokens):  "shorten the file",
		strings.Repeat("k", 10_000) + ": 1": "key is longer",
		strings.Repeat("#", MaxFileSize+1):  "1 MB",
	} {
		if _, err := ParseStudy("f", []byte(text)); err == nil || !strings.Contains(err.Error(), want) || len(err.Error()) > 500 {
			t.Errorf("%.30q: got %.600v, want %q", text, err, want)
		}
	}
	huge := filepath.Join(t.TempDir(), "huge.yaml")
	if err := first(os.WriteFile(huge, nil, 0o600), os.Truncate(huge, 1<<30)); err != nil {
		t.Fatal(err)
	}
	if _, err := ReadFile(huge); err == nil || !strings.Contains(err.Error(), "1 MB") {
		t.Errorf("a file of 1 GB: %v", err)
	}
}
