package provecmd

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/lab"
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

// loadStudy finds a study by its built-in name or reads its file.
func loadStudy(name string) (*config.Study, error) {
	data, builtin := lab.Builtin(name)
	if !builtin {
		var err error
		if data, err = config.ReadFile(name); err != nil {
			if errors.Is(err, os.ErrNotExist) {
				return nil, fmt.Errorf("study %q is neither a file nor one of %s", name, strings.Join(lab.Builtins(), ", "))
			}
			return nil, fmt.Errorf("read study: %w", err)
		}
	}
	s, err := config.ParseStudy(name, data)
	if err != nil {
		return nil, err
	}
	s.SkipUnsupported = s.SkipUnsupported || builtin
	if err := lab.Check(s); err != nil {
		return nil, err
	}
	return s, nil
}
