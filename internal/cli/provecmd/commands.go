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

func newLabCmd(env command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "lab",
		Short: "Benchmark database setups and test them with power cuts",
		Long: "The lab deploys database setups on this machine or on real servers, runs a load and injects\n" +
			"faults such as power cuts. It reports latency, lost writes and downtime.\n" +
			"A study lists the setups and experiments to run. A cell is one repetition of an experiment.",
		Example: "  holdfast lab list\n  holdfast lab run quick --out runs/quick\n  holdfast lab report runs/quick",
	}
	cmd.AddCommand(newLabRunCmd(env), newLabResumeCmd(env), newLabReportCmd(env), newLabRecheckCmd(env), newLabCompareCmd(env), newLabListCmd(env), newLabCleanCmd(env))
	return cmd
}
