// Package measurecmd has the commands that measure a host and choose a setup.
package measurecmd

import (
	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
)

// Commands returns the group's top-level commands. `advise --write` runs the command that clusterInit builds.
func Commands(env command.Env, clusterInit func(command.Env) *cobra.Command) []*cobra.Command {
	return []*cobra.Command{newMeasureCmd(env), newDiagnoseCmd(env), newQueriesCmd(env), newIndexesCmd(env), newAdviseCmd(env, clusterInit), newCheckCmd(env)}
}
