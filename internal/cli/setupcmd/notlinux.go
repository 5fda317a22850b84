//go:build !linux

package setupcmd

import (
	"errors"

	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/internal/config"
)

func newClusterDemoCmd(command.Env) *cobra.Command     { return command.LinuxOnly("demo") }
func newClusterRecoverCmd(command.Env) *cobra.Command  { return command.LinuxOnly("recover") }
func newClusterRollbackCmd(command.Env) *cobra.Command { return command.LinuxOnly("rollback") }
func newClusterStartCmd(command.Env) *cobra.Command    { return command.LinuxOnly("start") }
func newClusterStopCmd(command.Env) *cobra.Command     { return command.LinuxOnly("stop") }
func newClusterSetCmd(command.Env) *cobra.Command      { return command.LinuxOnly("set") }
func newClusterLeaveCmd(command.Env) *cobra.Command    { return command.LinuxOnly("leave") }
func newConfigReloadCmd(command.Env) *cobra.Command    { return command.LinuxOnly("reload") }
func newConfigSetCmd(command.Env) *cobra.Command       { return command.LinuxOnly("set") }
func newConfigUnsetCmd(command.Env) *cobra.Command     { return command.LinuxOnly("unset") }
func newConfigListCmd(command.Env) *cobra.Command      { return command.LinuxOnly("list") }
func newDSNCmd(command.Env) *cobra.Command             { return command.LinuxOnly("dsn") }
func newNodeCmd(command.Env) *cobra.Command            { return command.LinuxOnly("node") }
func newNotifyCmd(command.Env) *cobra.Command          { return command.LinuxOnly("notify") }
func newProxyCmd(command.Env) *cobra.Command           { return command.LinuxOnly("proxy") }
func newCertRotateStepCmd(command.Env) *cobra.Command  { return command.HiddenLinuxOnly("rotate-step") }
func newNodeUndoCmd(command.Env) *cobra.Command        { return command.HiddenLinuxOnly("node-undo") }
func newNodeBackupCmd(command.Env) *cobra.Command      { return command.HiddenLinuxOnly("node-backup") }
func newNodeGuardCmd(command.Env) *cobra.Command       { return command.HiddenLinuxOnly("node-guard") }

func checkRules(*config.Node) error { return errors.ErrUnsupported }
