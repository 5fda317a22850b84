package setupcmd

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/postgres"
	"github.com/holdfast-db/holdfast/internal/testutil/clitest"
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
		{"shared_buffers: 2GB", command.ExitOK, "is good"},
		{"fsync: on\n    synchronous_commit: On\n    full_page_writes: true", command.ExitOK, "is good"},
		{"jit: off\nnotify: {command: [/nonexistent]}", command.ExitUsage, "notify.command"},
		{"jit: off\nnotify: {email: {server: '127.0.0.1:1', from: a@example.com, to: [b@example.com], user: a, password_file: /nonexistent}}", command.ExitUsage, "notify.email.password_file"},
		{"jit: off\nhooks: {on_role_change: [/nonexistent]}", command.ExitOK, "hooks.on_role_change cannot run"},
		{"jit: off\n  hba: ['host all all 10.0.0.0/8 md5 # owner=a/b']", command.ExitOK, "is good"},
		{"jit: off\n  hba: ['host all /*_ro all md5']", command.ExitOK, "postgres.hba were not checked"},
		{"jit: off\n  hba: ['host all all all ldap ldapurl=x']", command.ExitOK, "postgres.hba were not checked"},
		{"fsync: off", command.ExitUsage, "postgres.settings.fsync"},
		{"shared_bufers: 2GB", command.ExitUsage, `unrecognized configuration parameter "shared_bufers"`},
		{"shared_buffers: 2gb", command.ExitUsage, "Valid units"},
		{"work_mem: 1MB\n    jit: maybe", command.ExitUsage, "[11:10] postgres.settings.jit"},
		{"auto_explain.log_analyze: on", command.ExitOK, "not checked: auto_explain.log_analyze"},
		{"shared_bufers: 2GB\n  bin: /nonexistent", command.ExitOK, "settings were not checked"},
	} {
		file := filepath.Join(t.TempDir(), "node.yaml")
		if err := os.WriteFile(file, []byte(head+c.settings), 0o600); err != nil {
			t.Fatal(err)
		}
		var out strings.Builder
		code := clitest.Run(t.Context(), Commands, command.Env{Args: []string{"config", "check", file}, Stdout: &out, Stderr: &out, Getenv: func(string) string { return "" }})
		if got := out.String(); code != c.code || !strings.Contains(got, c.want) || strings.Contains(got, "good") != (c.want == "is good") {
			t.Errorf("%s: exit %d, want %d and %q:\n%s", c.settings, code, c.code, c.want, got)
		}
	}
}
