//go:build !linux

package operatecmd

import (
	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
)

// Commands returns placeholders, because every command of the group but logs needs a local agent.
func Commands(env command.Env) (cmds []*cobra.Command) {
	for _, name := range []string{"status", "switchover", "failover", "pause", "resume", "fence", "unfence", "reinit", "restart", "acknowledge", "pages", "disk", "database", "role", "psql"} {
		cmds = append(cmds, command.LinuxOnly(name))
	}
	return append(cmds, newLogsCmd(env))
}
