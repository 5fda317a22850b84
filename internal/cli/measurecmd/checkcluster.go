//go:build linux

package measurecmd

import (
	"fmt"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/cli/localnode"
	"github.com/holdfast-db/holdfast/internal/node/api"
	"github.com/holdfast-db/holdfast/internal/node/checklist"
)

func newCheckClusterCmd(env command.Env) *cobra.Command {
	var (
		f      localnode.Agent
		asJSON bool
	)
	cmd := &cobra.Command{
		Use:   "cluster",
		Short: "Check whether this host's cluster is ready for production",
		Long: `Check failover, backups, the mode, zones, disk space, client rules, memory settings and alerts,
and what a failover would lose. Each finding names the consequence and the fix. The command changes
nothing. It exits with 4 for a risk, with 2 when it cannot tell, and otherwise with 0.`,
		Example: "  holdfast check cluster",
		RunE: func(cmd *cobra.Command, _ []string) error {
			agent, err := f.Client(env)
			if err != nil {
				return err
			}
			ctx := cmd.Context()
			var facts checklist.Facts
			if facts.Status, err = agent.Status(ctx); err != nil {
				return localnode.WithExitCode(err)
			}
			settings, err := agent.Settings(ctx, api.SettingsRequest{})
			if err != nil {
				return command.InfraError(fmt.Errorf("read the cluster's settings: %w", err))
			}
			facts.Settings = settings.SettingsList
			if fresh, err := agent.OnMember(ctx, facts.Status.Primary, api.OpUnlogged); err == nil { // status has those of its last look
				facts.Status.Unlogged = fresh.Unlogged
			}
			facts.LostSlots, _ = agent.LostSlots(ctx, facts.Status, "") // a primary that cannot answer is a finding itself
			return printAudit(env, checklist.Check(facts), asJSON)
		},
	}
	f.Register(cmd)
	cmd.Flags().BoolVar(&asJSON, "json", false, "print JSON")
	return cmd
}
