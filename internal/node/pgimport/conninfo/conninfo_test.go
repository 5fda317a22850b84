package conninfo

import (
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func noEnv(string) string { return "" }

func TestResolve(t *testing.T) {
	for text, want := range map[string]string{
		"postgres://app:s3cret%2F@db/shop":                                "app@db:5432/shop s3cret/",
		"postgresql://app:s3@cret@[::1]:6,b/sh%20op?sslmode=require":      "app@[::1]:6,b:5432/sh op s3@cret",
		"postgres:///shop?host=%2Ftmp&user=app&password=a+b":              "app@/tmp:5432/shop a+b",
		`host = a,b port=7 user=app password='it\'s x' keepalives_idle=5`: "app@a:7,b:7/app it's x",
	} {
		info, inline, err := Resolve(text, noEnv)
		if got := info.String() + " " + info.Password; err != nil || got != want || !inline || info.Params["password"] != "" {
			t.Errorf("%s: got %q, %v, want %q", text, got, err, want)
		}
	}
}

func TestErrorsKeepThePassword(t *testing.T) {
	for _, text := range []string{"", "s3cret", "postgres://app:s3cret/x@db/shop", "postgres://app:s3cret?x@db/shop", "postgres://app:s3cret%@db",
		"postgres://app:s3cret?x=y@db", "mysql://app:s3cret@db", "host=db user=app password=a s3cret=b", "host=db user=app password='s3cret",
		"host=db user=app password=s3cret sslmode=sure", "host=db user=app password=s3cret sslmode=verify-full sslrootcert=/missing", "host=db user=app password=s3cret\x00"} {
		if _, _, err := Resolve(text, noEnv); err == nil || strings.Contains(err.Error(), "s3cret") {
			t.Errorf("%q: %v", text, err)
		}
	}
}

func TestPasswordSources(t *testing.T) {
	file := filepath.Join(t.TempDir(), "pgpass")
	if err := os.WriteFile(file, []byte("db:5432:shop:app:from-file\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PGPASSWORD", "")
	for _, env := range []map[string]string{{"PGPASSFILE": file, "want": "from-file"}, {"PGPASSFILE": file, "PGPASSWORD": "env", "want": "env"}} {
		info, inline, err := Resolve("postgres://app@db/shop", func(name string) string { return env[name] })
		if err != nil || inline || info.Password != env["want"] || info.Params["passfile"] != "" {
			t.Errorf("%v: %+v, %v", env, info, err)
		}
	}
}

func FuzzParse(f *testing.F) {
	f.Add(`host=a password='b\' c'`)
	f.Add("postgres://a:b@[::1]:5,c/d?e=f")
	f.Fuzz(func(t *testing.T, text string) {
		params, err := parse(text)
		if err != nil {
			return
		}
		maps.DeleteFunc(params, func(key, _ string) bool { return variables[key] == "" })
		if again, err := parse(Format(params)); err != nil || !maps.Equal(params, again) {
			t.Errorf("%q became %q, %v", params, again, err)
		}
	})
}
