package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/postgres"
)

func TestConfigCheckAsksPostgres(t *testing.T) {
	if _, err := postgres.FindBinDir(""); err != nil {
		t.Skip(err)
	}
	const head = "cluster: c\nnode: a\nstate: /s\nrun: /r\nidentity: /i\n" +
		"members: [{name: a, address: '127.0.0.1:1', postgres: '127.0.0.1:2'}]\npostgres:\n  data: /d\n  settings:\n    "
	for _, c := range []struct {
		settings string
		code     int
		want     string
	}{
		{"shared_buffers: 2GB", exitOK, "is good"},
		{"fsync: on\n    synchronous_commit: On\n    full_page_writes: true", exitOK, "is good"},
		{"jit: off\nnotify: {command: [/nonexistent]}", exitUsage, "notify.command"},
		{"jit: off\nnotify: {email: {server: '127.0.0.1:1', from: a@example.com, to: [b@example.com], user: a, password_file: /nonexistent}}", exitUsage, "notify.email.password_file"},
		{"jit: off\nhooks: {on_role_change: [/nonexistent]}", exitOK, "hooks.on_role_change cannot run"},
		{"jit: off\n  hba: ['host all all 10.0.0.0/8 md5 # owner=a/b']", exitOK, "is good"},
		{"jit: off\n  hba: ['host all /*_ro all md5']", exitOK, "postgres.hba were not checked"},
		{"jit: off\n  hba: ['host all all all ldap ldapurl=x']", exitOK, "postgres.hba were not checked"},
		{"fsync: off", exitUsage, "postgres.settings.fsync"},
		{"shared_bufers: 2GB", exitUsage, `unrecognized configuration parameter "shared_bufers"`},
		{"shared_buffers: 2gb", exitUsage, "Valid units"},
		{"work_mem: 1MB\n    jit: maybe", exitUsage, "[11:10] postgres.settings.jit"},
		{"auto_explain.log_analyze: on", exitOK, "not checked: auto_explain.log_analyze"},
		{"shared_bufers: 2GB\n  bin: /nonexistent", exitOK, "settings were not checked"},
	} {
		file := filepath.Join(t.TempDir(), "node.yaml")
		if err := os.WriteFile(file, []byte(head+c.settings), 0o600); err != nil {
			t.Fatal(err)
		}
		var out strings.Builder
		code := Run(t.Context(), Env{Args: []string{"config", "check", file}, Stdout: &out, Stderr: &out, Getenv: func(string) string { return "" }})
		if got := out.String(); code != c.code || !strings.Contains(got, c.want) || strings.Contains(got, "good") != (c.want == "is good") {
			t.Errorf("%s: exit %d, want %d and %q:\n%s", c.settings, code, c.code, c.want, got)
		}
	}
}
