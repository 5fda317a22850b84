// Package datacmd has the commands that back up, restore and move data.
package datacmd

import (
	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
)

// Commands returns the group's top-level commands.
func Commands(env command.Env) []*cobra.Command {
	return []*cobra.Command{newBackupCmd(env), newRestoreCmd(env), newBranchCmd(env), newChangesCmd(env), newUndoCmd(env), newImportCmd(env), newUpgradeCmd(env), newWALRestoreCmd(env)}
}
