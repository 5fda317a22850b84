//go:build linux

// Package sqlitecmd has the commands that replicate SQLite.
package sqlitecmd

import (
	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
)

// Commands returns the group's top-level commands.
func Commands(env command.Env) []*cobra.Command {
	return []*cobra.Command{newSQLiteCmd(env)}
}
