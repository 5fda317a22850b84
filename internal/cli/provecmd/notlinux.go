//go:build !linux

package provecmd

import (
	"github.com/spf13/cobra"

	"github.com/holdfast-db/holdfast/internal/cli/command"
)

func newLabDemoCmd(command.Env) *cobra.Command  { return command.LinuxOnly("demo") }
func newSimdiskCmd(command.Env) *cobra.Command  { return command.LinuxOnly("simdisk") }
func newLabAgentCmd(command.Env) *cobra.Command { return command.HiddenLinuxOnly("lab-agent") }
func newLabHostCmd(command.Env) *cobra.Command  { return command.HiddenLinuxOnly("lab-host") }
