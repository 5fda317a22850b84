//go:build !linux

package sqlitecmd

import (
	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
)

// Commands returns a placeholder.
func Commands(command.Env) []*cobra.Command { return []*cobra.Command{command.LinuxOnly("sqlite")} }
