package measurecmd

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/measure"
	"github.com/holdfast-db/holdfast/internal/measure/diagnose"
	"github.com/holdfast-db/holdfast/internal/text/termtext"
)

func newMeasureNetworkCmd(env command.Env) *cobra.Command {
	var (
		asJSON  bool
		perTest time.Duration
	)
	cmd := &cobra.Command{
		Use:   "network HOST:PORT|DSN",
		Short: "Measure the round trip to a server",
		Long: `Measure the TCP round trip to any listening port, with 40 handshakes. With a PostgreSQL DSN,
also measure SELECT 1. Put the password in PGPASSWORD or ~/.pgpass.`,
		Example: `  holdfast measure network 10.0.0.2:5432
  holdfast measure network "host=10.0.0.2 user=app dbname=app" --json > network.json`,
		Args: func(_ *cobra.Command, args []string) error {
			if len(args) != 1 { // an unquoted DSN may hold a password, so no argument is repeated
				return errNetworkTarget
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := checkTestDuration(perTest); err != nil {
				return err
			}
			report, err := measureNetwork(cmd.Context(), env, args[0], perTest)
			if err != nil {
				return err
			}
			return command.PrintJSONOrText(env.Stdout, asJSON, report, networkText(report))
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	cmd.Flags().DurationVar(&perTest, "for", time.Second, "longest duration of each test")
	return cmd
}

var errNetworkTarget = errors.New(`give one HOST:PORT, such as 10.0.0.2:5432, or one quoted DSN, such as "host=10.0.0.2 user=app"`)

func measureNetwork(ctx context.Context, env command.Env, target string, d time.Duration) (*measure.NetworkReport, error) {
	if strings.Contains(target, "=") || strings.HasPrefix(target, "postgres://") || strings.HasPrefix(target, "postgresql://") {
		config, warnings, err := diagnose.ParseDSN(target, "holdfast measure", env.Getenv)
		if err != nil {
			return nil, err
		}
		for _, warning := range warnings {
			fmt.Fprintln(env.Stderr, "warning:", warning)
		}
		report, err := measure.PostgresNetwork(ctx, &config.Config, time.Now(), d)
		return report, command.InfraError(err)
	}
	host, port, _ := net.SplitHostPort(target)
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 || host == "" {
		return nil, errNetworkTarget
	}
	report, err := measure.Network(ctx, target, time.Now(), d)
	return report, command.InfraError(err)
}

func networkText(r *measure.NetworkReport) string {
	var text string
	if r.TCP != nil {
		text += latencyLine("TCP round trip:", *r.TCP, "handshakes")
	}
	if r.Select1 != nil {
		text += latencyLine("SELECT 1:", *r.Select1, "queries")
	}
	return text + fmt.Sprintf("%-15s %s\n", "Server:", termtext.Tail(r.Address, 80))
}

func latencyLine(name string, r measure.RoundTripResult, unit string) string {
	return fmt.Sprintf("%-15s %.3f ms median, %.3f ms mean, %.3f ms p99 (%d %s)\n", name, r.P50Ms, r.MeanMs, r.P99Ms, r.Count, unit)
}
