// Package setupcmd has the commands that set up a cluster and connect to it.
package setupcmd

import (
	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
)

// Commands returns the group's top-level commands.
func Commands(env command.Env) []*cobra.Command {
	return []*cobra.Command{
		newClusterCmd(env), newNodeCmd(env), newConfigCmd(env), newCertCmd(env), newNotifyCmd(env), newProxyCmd(env), newDSNCmd(env),
		newNodeGuardCmd(env), newNodeBackupCmd(env),
	}
}
