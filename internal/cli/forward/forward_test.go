package forward

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
)

// Outside Linux, these commands are placeholders that parse no flags.
func TestPlaceholders(t *testing.T) {
	for line, want := range map[string]string{
		"status":                              "add --cluster DIR",
		"status --member a":                   "--member needs --cluster",
		"status --cluster=missing":            "missing has no node directories",
		"proxy issue web --cluster missing":   "missing has no node directories",
		"proxy --cluster missing issue web":   "missing has no node directories",
		"proxy --cluster missing":             "--proxy HOST",
		"status --cluster missing --config x": "either",
		"node --cluster missing":              "run it on a Linux server",
	} {
		root := &cobra.Command{Use: "holdfast", SilenceErrors: true, SilenceUsage: true}
		root.AddCommand(command.LinuxOnly("status"), command.LinuxOnly("proxy"), command.LinuxOnly("node"))
		env := command.Env{Args: strings.Fields(line), Getenv: func(string) string { return "" }}
		Attach(env, root)
		root.SetArgs(env.Args)
		if err := root.ExecuteContext(t.Context()); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", line, err, want)
		}
	}
}
