// Package command has what commands share: the environment, exit codes, arguments, prompts and output.
package command

import (
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"

	"github.com/mattn/go-isatty"
	"github.com/spf13/cobra"
)

// Env is a command's only access to the arguments, the environment and the standard streams.
type Env struct {
	Args    []string
	Stdin   io.Reader
	Stdout  io.Writer
	Stderr  io.Writer
	Getenv  func(string) string
	Version string
	Root    bool // effective uid 0
}

// ErrSilent ends a command whose output has already said everything.
var ErrSilent = errors.New("already reported")

// IsTerminal reports whether stream is a terminal.
func IsTerminal(stream any) bool {
	f, ok := stream.(*os.File)
	return ok && isatty.IsTerminal(f.Fd())
}

// LinuxOnly returns the placeholder for a command that needs Linux system calls or a local agent.
// Such a command gets a linux build tag and a line in its package's notlinux.go.
func LinuxOnly(name string) *cobra.Command {
	return &cobra.Command{
		Use:                name,
		Short:              "(Linux only)",
		DisableFlagParsing: true,
		Args:               cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			return fmt.Errorf("`%s` needs Linux, and this is %s; run it on a Linux server or in a Linux VM", cmd.CommandPath(), runtime.GOOS)
		},
	}
}

// HiddenLinuxOnly is LinuxOnly for a hidden command.
func HiddenLinuxOnly(name string) *cobra.Command {
	cmd := LinuxOnly(name)
	cmd.Hidden = true
	return cmd
}
