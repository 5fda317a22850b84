// Package provecmd has the commands that prove what survives a failure.
package provecmd

import (
	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
)

// Commands returns the group's top-level commands.
func Commands(env command.Env) []*cobra.Command {
	return []*cobra.Command{
		newLabDemoCmd(env), newLabCmd(env), newSimdiskCmd(env),
		newLabHostCmd(env), newLabAgentCmd(env), newLabRoundTripCmd(env), newLabDriverCmd(env), newLabRunnerCmd(env),
	}
}
