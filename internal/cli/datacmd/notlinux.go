//go:build !linux

package datacmd

import (
	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
)

func newBackupCreateCmd(command.Env) *cobra.Command { return command.LinuxOnly("create") }
func newImportCmd(command.Env) *cobra.Command       { return command.LinuxOnly("import") }
func newUndoCmd(command.Env) *cobra.Command         { return command.LinuxOnly("undo") }
func newUpgradeCmd(command.Env) *cobra.Command      { return command.LinuxOnly("upgrade") }
func newWALRestoreCmd(command.Env) *cobra.Command   { return command.HiddenLinuxOnly("wal-restore") }
