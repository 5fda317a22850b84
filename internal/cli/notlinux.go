//go:build !linux

package cli

import (
	"context"
	"errors"
	"fmt"
	"runtime"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/config"
	"github.com/holdfast-db/holdfast/internal/node/backup"
	"github.com/holdfast-db/holdfast/internal/postgres"
)

// linuxOnly stands in for a command that needs Linux system calls or a local agent.
// A command that does not compile in `make cross` gets a linux build tag and a line here.
func linuxOnly(name string) *cobra.Command {
	return &cobra.Command{
		Use:                name,
		Short:              "(Linux only)",
		DisableFlagParsing: true,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return fmt.Errorf("`%s` needs Linux, and this is %s; run it on a Linux server or in a Linux VM", cmd.CommandPath(), runtime.GOOS)
		},
	}
}

func hiddenLinuxOnly(name string) *cobra.Command {
	cmd := linuxOnly(name)
	cmd.Hidden = true
	return cmd
}

func newBackupCreateCmd(Env) *cobra.Command    { return linuxOnly("create") }
func newCheckClusterCmd(Env) *cobra.Command    { return linuxOnly("cluster") }
func newClusterDemoCmd(Env) *cobra.Command     { return linuxOnly("demo") }
func newClusterRecoverCmd(Env) *cobra.Command  { return linuxOnly("recover") }
func newClusterRollbackCmd(Env) *cobra.Command { return linuxOnly("rollback") }
func newClusterStartCmd(Env) *cobra.Command    { return linuxOnly("start") }
func newClusterStopCmd(Env) *cobra.Command     { return linuxOnly("stop") }
func newClusterSetCmd(Env) *cobra.Command      { return linuxOnly("set") }
func newClusterLeaveCmd(Env) *cobra.Command    { return linuxOnly("leave") }
func newConfigReloadCmd(Env) *cobra.Command    { return linuxOnly("reload") }
func newConfigSetCmd(Env) *cobra.Command       { return linuxOnly("set") }
func newConfigUnsetCmd(Env) *cobra.Command     { return linuxOnly("unset") }
func newConfigListCmd(Env) *cobra.Command      { return linuxOnly("list") }
func newLabDemoCmd(Env) *cobra.Command         { return linuxOnly("demo") }
func newDSNCmd(Env) *cobra.Command             { return linuxOnly("dsn") }
func newImportCmd(Env) *cobra.Command          { return linuxOnly("import") }
func newUpgradeCmd(Env) *cobra.Command         { return linuxOnly("upgrade") }
func newNodeCmd(Env) *cobra.Command            { return linuxOnly("node") }
func newNotifyCmd(Env) *cobra.Command          { return linuxOnly("notify") }
func newDiskCmd(Env) *cobra.Command            { return linuxOnly("disk") }
func newPagesCmd(Env) *cobra.Command           { return linuxOnly("pages") }
func newProxyCmd(Env) *cobra.Command           { return linuxOnly("proxy") }
func newSimdiskCmd(Env) *cobra.Command         { return linuxOnly("simdisk") }
func newSQLiteCmd(Env) *cobra.Command          { return linuxOnly("sqlite") }
func newStatusCmd(Env) *cobra.Command          { return linuxOnly("status") }
func newLabAgentCmd(Env) *cobra.Command        { return hiddenLinuxOnly("lab-agent") }
func newLabHostCmd(Env) *cobra.Command         { return hiddenLinuxOnly("lab-host") }
func newNodeBackupCmd(Env) *cobra.Command      { return hiddenLinuxOnly("node-backup") }
func newNodeGuardCmd(Env) *cobra.Command       { return hiddenLinuxOnly("node-guard") }
func newWALRestoreCmd(Env) *cobra.Command      { return hiddenLinuxOnly("wal-restore") }

func adminCmds(Env) (cmds []*cobra.Command) {
	for _, name := range []string{"switchover", "failover", "pause", "resume", "fence", "unfence", "reinit", "restart", "acknowledge"} {
		cmds = append(cmds, linuxOnly(name))
	}
	return cmds
}

func withStatusJSON(env Env, build func(Env) *cobra.Command) *cobra.Command { return build(env) }

func tellPrimary(context.Context, *config.Node, backup.Op) error { return nil }

func checkRules(*config.Node) error { return errors.ErrUnsupported }

func archiveName(c *config.Node) string { return c.Cluster }

func binDirOf(_ context.Context, c *config.Node) (string, error) {
	return postgres.BinDirFor(c.Postgres.Bin, c.Postgres.Data)
}
