// Package command has what commands share: the environment, exit codes, arguments, prompts and output.
package command

import (
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"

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

// ForwardedEnv is set for a command that --cluster runs on a member: to the value of --member, or to AnyMember.
const (
	ForwardedEnv = "HOLDFAST_FORWARDED"
	AnyMember    = "*"
)

// NamesServer reports whether libpq's variables choose a Postgres server.
func NamesServer(env Env) bool {
	return slices.ContainsFunc([]string{"PGHOST", "PGHOSTADDR", "PGPORT", "PGSERVICE"}, func(name string) bool { return env.Getenv(name) != "" })
}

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
		Short:              placeholderSummary,
		DisableFlagParsing: true,
		Args:               cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			advice := "run it on a Linux server or in a Linux VM"
			if cmd.Flag("cluster") != nil {
				advice = "add --cluster DIR to run it on a member"
			}
			return fmt.Errorf("`%s` needs Linux, and this is %s; %s", cmd.CommandPath(), runtime.GOOS, advice)
		},
	}
}

const placeholderSummary = "(runs on Linux)"

// IsPlaceholder reports whether cmd is from LinuxOnly.
func IsPlaceholder(cmd *cobra.Command) bool { return cmd.Short == placeholderSummary }

// HiddenLinuxOnly is LinuxOnly for a hidden command.
func HiddenLinuxOnly(name string) *cobra.Command {
	cmd := LinuxOnly(name)
	cmd.Hidden = true
	return cmd
}
