//go:build !linux

package measurecmd

import (
	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
)

func newCheckClusterCmd(command.Env) *cobra.Command { return command.LinuxOnly("cluster") }
