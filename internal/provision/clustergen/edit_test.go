package clustergen

import (
	"reflect"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/infra/notify"
)

const witnessYAML = `cluster: orders # kept
node: w
state: /s
run: /run/r
identity: /etc/holdfast/orders
members:
  - {name: a, address: "10.0.0.1:7400", postgres: "10.0.0.1:5432"}
  - {name: b, address: "10.0.0.2:7400", postgres: "10.0.0.2:5432"}
  - {name: w, address: "10.0.0.3:7400", witness: true}
`

func FuzzWithNotify(f *testing.F) {
	const old = "notify:\n  webhook: https://old.example.com/x\n\n# a comment\n  command:\n  - /bin/old\n"
	layouts := map[string]bool{}
	for _, text := range []string{
		witnessYAML, strings.TrimSpace(witnessYAML), witnessYAML + "\n" + notifyExample, old + witnessYAML, witnessYAML + old,
		strings.ReplaceAll(witnessYAML+old, "\n", "\r\n"), witnessYAML + `"notify": {ping: "https://old.example.com/x"}`,
	} {
		layouts[text] = true
		for _, password := range []string{"plain", "007", "null", "a: b # c", `$1'"\`, " x ", "? y", "1e3", "a\tb", "~"} {
			f.Add(text, password)
		}
	}
	f.Fuzz(func(t *testing.T, text, password string) {
		want := notify.Settings{Email: notify.Email{Server: "h:587", From: "Ops <a@h>", To: []string{"b@h"}, User: "u", Password: password}}
		got, err := WithNotify("node.yaml", []byte(text), want)
		if err != nil {
			if layouts[text] && password != "" && len(password) < 9 && !strings.ContainsFunc(password, func(r rune) bool { return r > '~' || r < ' ' && r != '\t' }) {
				t.Fatalf("%q: %v", password, err)
			}
			return
		}
		c, err := config.ParseNode("node.yaml", got)
		if err != nil || !reflect.DeepEqual(c.Notify, want) || layouts[text] && (!strings.Contains(string(got), "# kept") || strings.Contains(string(got), "old.example")) {
			t.Fatalf("%v:\n%s", err, got)
		}
		if again, err := WithNotify("node.yaml", got, want); err != nil || string(again) != string(got) {
			t.Errorf("a second edit: %v:\n%s", err, again)
		}
	})
}

func TestJoinKeepsNotify(t *testing.T) {
	for _, password := range []string{"? y", "007", "a: b # c", `'"\`, "a\tb", "null"} {
		c, err := config.ParseNode("node.yaml", []byte(witnessYAML))
		if err != nil {
			t.Fatal(err)
		}
		c.Notify = notify.Settings{Command: []string{"/bin/tell", password}, Email: notify.Email{Server: "h:587", From: "a@h", To: []string{"b@h"}, User: "u", Password: password}}
		text, err := joinYAML(c)
		if err != nil {
			t.Fatalf("%q: %v", password, err)
		}
		if got, err := config.ParseNode("node.yaml", text); err != nil || !reflect.DeepEqual(got.Notify, c.Notify) {
			t.Errorf("%q: %v:\n%s", password, err, text)
		}
	}
}

func TestWithRetention(t *testing.T) {
	member := strings.Replace(witnessYAML, "node: w", "node: a", 1) + "postgres: {data: /d}\n"
	for section, want := range map[string]string{
		"archive:\n    url: s3://b/p # kept too\n":         "30d and at least 2 full backups",
		"archive:\n  keep_for: forever\n  url: s3://b/p\n": "30d of backups",
		"archive: {url: \"s3://b/p\", keep: 5}\n":          "30d and at least 5 full backups",
	} {
		before, err := config.ParseNode("node.yaml", []byte(section+member))
		if err != nil {
			t.Fatal(err)
		}
		text, err := WithRetention("node.yaml", []byte(section+member), 0, "30d")
		if err != nil {
			t.Fatal(err)
		}
		after, err := config.ParseNode("node.yaml", text)
		if err != nil || after.Archive.RetentionText() != want || strings.Count(string(text), "# kept") != strings.Count(section+member, "# kept") {
			t.Fatalf("%v; want %s and the comments in:\n%s", err, want, text)
		}
		if shorter := after.Archive.KeepsLessThan(before.Archive); shorter != (before.Archive.KeepFor == "forever") {
			t.Errorf("shorter: %v, for\n%s", shorter, section)
		}
	}
}
