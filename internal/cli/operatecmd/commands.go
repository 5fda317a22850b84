//go:build linux

// Package operatecmd has the commands that operate a running cluster.
package operatecmd

import (
	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
)

// Commands returns the group's top-level commands.
func Commands(env command.Env) []*cobra.Command {
	return append(adminCmds(env), newStatusCmd(env), newPagesCmd(env), newDiskCmd(env), newDatabaseCmd(env), newRoleCmd(env), newPsqlCmd(env), newLogsCmd(env))
}
