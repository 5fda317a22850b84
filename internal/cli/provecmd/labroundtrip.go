package provecmd

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/measure"
)

// roundTripConfig comes on stdin, not on the command line: it may hold a
// password. Echo and DSN are measured where given.
type roundTripConfig struct {
	Echo  string `json:"echo"`   // as lab-roundtrip --echo prints it
	DSN   string `json:"dsn"`    // a Postgres
	ForMs int    `json:"for_ms"` // time for each; 1000 if 0
	Count int    `json:"count"`  // most round trips for each; no bound if 0
}

type roundTripOutput struct {
	TCP     *measure.RoundTripResult `json:"tcp,omitempty"`
	Select1 *measure.RoundTripResult `json:"select1,omitempty"`
}

func newLabRoundTripCmd(env command.Env) *cobra.Command {
	var echo string
	cmd := &cobra.Command{
		Use:     "lab-roundtrip",
		Short:   "Measure round trips from a host of the lab",
		Hidden:  true,
		Example: `  echo '{"echo":"10.1.2.3:7000/TOKEN","dsn":"host=10.1.2.3 user=postgres","for_ms":1000}' | holdfast lab-roundtrip`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if echo != "" {
				return serveEcho(cmd.Context(), env, echo)
			}
			return roundTrips(cmd.Context(), env)
		},
	}
	cmd.Flags().StringVar(&echo, "echo", "", "serve the echo peer at this address until stdin closes")
	return cmd
}

// serveEcho writes {"echo":"ADDR/TOKEN"} once it listens, so that port 0 can be asked for.
func serveEcho(ctx context.Context, env command.Env, addr string) error {
	l, address, err := measure.ListenEcho(ctx, addr)
	if err != nil {
		return command.InfraError(err)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() { // ends with the process at the latest: a read of stdin cannot be cancelled
		_, _ = io.Copy(io.Discard, env.Stdin)
		cancel()
	}()
	if err := json.NewEncoder(env.Stdout).Encode(map[string]string{"echo": address}); err != nil {
		_ = l.Close()
		return command.InfraError(err)
	}
	return command.InfraError(measure.ServeEcho(ctx, l))
}

func roundTrips(ctx context.Context, env command.Env) error {
	var cfg roundTripConfig
	dec := json.NewDecoder(env.Stdin)
	dec.DisallowUnknownFields()
	if err := dec.Decode(&cfg); err != nil {
		return command.WithCode(command.ExitUsage, fmt.Errorf("read the config from stdin: %w", err))
	}
	if cfg.Echo == "" && cfg.DSN == "" || cfg.ForMs < 0 || cfg.Count < 0 {
		return command.WithCode(command.ExitUsage, errors.New(`nothing to measure: give "echo", "dsn" or both, and no negative bounds`))
	}
	opts := measure.RoundTripOptions{For: time.Duration(cfg.ForMs) * time.Millisecond, Count: cfg.Count}
	var out roundTripOutput
	if cfg.Echo != "" {
		r, err := measure.RoundTrip(ctx, func(ctx context.Context) (net.Conn, error) { return measure.DialEcho(ctx, cfg.Echo) }, opts)
		if err != nil {
			return command.InfraError(err)
		}
		out.TCP = &r
	}
	if cfg.DSN != "" {
		pg, err := pgconn.ParseConfig(cfg.DSN)
		if err != nil {
			return command.WithCode(command.ExitUsage, fmt.Errorf("read the dsn: %w", err))
		}
		pg.ConnectTimeout = cmp.Or(pg.ConnectTimeout, 5*time.Second)
		r, err := measure.SelectOne(ctx, pg, opts)
		if err != nil {
			return command.InfraError(err)
		}
		out.Select1 = &r
	}
	return command.InfraError(json.NewEncoder(env.Stdout).Encode(out))
}
