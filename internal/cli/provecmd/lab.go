package provecmd

import (
	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
)

func newLabCmd(env command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "lab",
		Short: "Benchmark database setups and test them with power cuts",
		Long: "The lab deploys database setups on this machine or on real servers, runs a load and injects\n" +
			"faults such as power cuts. It reports latency, lost writes and downtime.\n" +
			"A study lists the setups and experiments to run. A cell is one repetition of an experiment.",
		Example: "  holdfast lab list\n  holdfast lab run quick --out runs/quick\n  holdfast lab report runs/quick",
		Args:    cobra.NoArgs,
		RunE:    func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(newLabRunCmd(env), newLabResumeCmd(env), newLabReportCmd(env), newLabRecheckCmd(env), newLabCompareCmd(env), newLabListCmd(env), newLabCleanCmd(env))
	return cmd
}
