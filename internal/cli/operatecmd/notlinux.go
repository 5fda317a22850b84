//go:build !linux

package operatecmd

import (
	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
)

// Commands returns placeholders, because every command of the group needs a local agent.
func Commands(command.Env) (cmds []*cobra.Command) {
	for _, name := range []string{"status", "switchover", "failover", "pause", "resume", "fence", "unfence", "reinit", "restart", "acknowledge", "pages", "disk", "database", "role"} {
		cmds = append(cmds, command.LinuxOnly(name))
	}
	return cmds
}
