//go:build !linux

package localnode

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/postgres"
)

// WithStatusJSON adds nothing to a placeholder.
func WithStatusJSON(env command.Env, build func(command.Env) *cobra.Command) *cobra.Command {
	return build(env)
}

// TellPrimary does nothing, because no agent runs here.
func TellPrimary(context.Context, *config.Node, api.BackupOp) error { return nil }

// ArchiveName returns the name that the archive has before any major upgrade.
func ArchiveName(c *config.Node) string { return c.Cluster }

// BinDir returns the directory of PostgreSQL's programs.
func BinDir(_ context.Context, c *config.Node) (string, error) {
	return postgres.BinDirFor(c.Postgres.Bin, c.Postgres.Data)
}
