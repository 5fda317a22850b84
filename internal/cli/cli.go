// Package cli is the command line. It assembles the groups of commands, each of which is a package
// below it. Only these packages read flags, the environment and the standard streams.
package cli

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/cmdtree"
	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/datacmd"
	"github.com/holdfast-db/holdfast/internal/cli/forward"
	"github.com/holdfast-db/holdfast/internal/cli/measurecmd"
	"github.com/holdfast-db/holdfast/internal/cli/operatecmd"
	"github.com/holdfast-db/holdfast/internal/cli/provecmd"
	"github.com/holdfast-db/holdfast/internal/cli/setupcmd"
	"github.com/holdfast-db/holdfast/internal/cli/sqlitecmd"
)

// Run runs one command line and returns its exit code.
func Run(ctx context.Context, env command.Env) int { return cmdtree.Run(ctx, env, newRoot(env)) }

func newRoot(env command.Env) *cobra.Command {
	root := cmdtree.New(env,
		cmdtree.Group{ID: "measure", Title: "Measure and choose a setup:", Commands: measurecmd.Commands(env, setupcmd.NewClusterInitCmd)},
		cmdtree.Group{ID: "setup", Title: "Set up a cluster and connect to it:", Commands: setupcmd.Commands(env)},
		cmdtree.Group{ID: "run", Title: "Operate a cluster:", Commands: operatecmd.Commands(env)},
		cmdtree.Group{ID: "data", Title: "Back up, restore and move data:", Commands: datacmd.Commands(env)},
		cmdtree.Group{ID: "sqlite", Title: "Run SQLite:", Commands: sqlitecmd.Commands(env)},
		cmdtree.Group{ID: "prove", Title: "Prove what survives a failure:", Commands: provecmd.Commands(env)},
	)
	forward.Attach(env, root)
	return root
}
