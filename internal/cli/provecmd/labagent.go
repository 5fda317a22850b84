//go:build linux

package provecmd

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/lab/place/local/guest"
	"github.com/holdfast-db/holdfast/internal/lab/place/ssh/agent"
)

func newLabAgentCmd(env command.Env) *cobra.Command {
	cmd := &cobra.Command{Use: "lab-agent", Short: "Run lab hosts on this server (started by the lab)", Hidden: true}
	for name, run := range map[string]func(context.Context) error{
		"start": agent.Start,
		"clean": agent.Clean,
		"serve": func(ctx context.Context) error {
			return agent.Serve(ctx, slog.New(slog.NewTextHandler(env.Stderr, nil)))
		},
		"tunnel": func(ctx context.Context) error { return agent.Tunnel(ctx, env.Stdin, env.Stdout) },
	} {
		cmd.AddCommand(&cobra.Command{
			Use:  name,
			RunE: func(cmd *cobra.Command, _ []string) error { return command.InfraError(run(cmd.Context())) },
		})
	}
	return cmd
}

// newLabHostCmd is what the lab runs within a host: its first process, and the
// copying of files as the host's unprivileged user.
func newLabHostCmd(env command.Env) *cobra.Command {
	cmd := &cobra.Command{
		Use:    "lab-host",
		Short:  "Run the init process of a lab host (started by the lab)",
		Hidden: true,
		RunE:   func(*cobra.Command, []string) error { return command.InfraError(guest.Init()) },
	}
	cmd.AddCommand(
		&cobra.Command{
			Use:  "put PERM PATH",
			Args: command.WantArgs(2, 2),
			RunE: func(_ *cobra.Command, args []string) error {
				perm, err := strconv.ParseUint(args[0], 8, 9)
				if err != nil {
					return fmt.Errorf("permissions %q: %w", args[0], err)
				}
				return command.InfraError(guest.Put(env.Stdin, args[1], fs.FileMode(perm)))
			},
		},
		&cobra.Command{
			Use:  "get PATH",
			Args: command.WantArgs(1, 1),
			RunE: func(_ *cobra.Command, args []string) error {
				err := guest.Get(env.Stdout, args[0])
				if errors.Is(err, fs.ErrNotExist) {
					return command.WithCode(guest.ExitNotExist, err)
				}
				return command.InfraError(err)
			},
		},
	)
	return cmd
}
