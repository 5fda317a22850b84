package statefile

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

type value struct {
	Format int    `json:"format"`
	Text   string `json:"text"`
}

func TestLoad(t *testing.T) {
	for text, want := range map[string]string{
		`{"format":1,"text":"a"}`: "", `{"text":"a","later":1}`: "",
		`{"format":2,"text":["a"]}`: "newer version", `{"text":"a","format":"1"}`: "read ", `{"text":"a"`: "read ", ``: "read ",
	} {
		f := &File[value]{Path: filepath.Join(t.TempDir(), "f"), Format: 1}
		if _, found, err := f.Load(); found || err != nil {
			t.Errorf("without a file: %t, %v", found, err)
		}
		if err := os.WriteFile(f.Path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		got, found, err := f.Load()
		if want == "" && (err != nil || got.Text != "a") || !found {
			t.Errorf("%s: got %+v, %t, %v", text, got, found, err)
		}
		if want != "" && (err == nil || !strings.Contains(err.Error(), want) || got != value{}) {
			t.Errorf("%s: got %+v, %v; want nothing, and %q", text, got, err, want)
		}
	}
}

func TestKeepRetriesAndWritesOnlyChanges(t *testing.T) {
	var logged bytes.Buffer
	log, dir := slog.New(slog.NewTextHandler(&logged, nil)), filepath.Join(t.TempDir(), "later")
	f, v := &File[value]{Path: filepath.Join(dir, "f"), Format: 1}, value{1, "a"}
	for range 2 {
		if f.Keep(v, log) || f.Exists() || strings.Count(logged.String(), "cannot save") != 1 {
			t.Fatalf("without a directory, the log is %q", &logged)
		}
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	restarted := &File[value]{Path: f.Path, Format: 1}
	if !f.Keep(v, log) || restarted.Restore(log) != v {
		t.Fatalf("the write was not repeated: %s", &logged)
	}
	if err := os.RemoveAll(dir); err != nil {
		t.Fatal(err)
	}
	if f.Save(v) != nil || restarted.Save(v) != nil || f.Save(value{1, "b"}) == nil {
		t.Error("want a write only for the changed value")
	}
}
