// Command holdfast measures, runs and proves Postgres on local disks.
package main

import (
	"context"
	"os"
	"os/signal"
	"runtime/debug"
	"syscall"

	"github.com/holdfast-db/holdfast/internal/cli"
	"github.com/holdfast-db/holdfast/internal/cli/command"
	"github.com/holdfast-db/holdfast/packaging"
)

// version is set by the linker.
var version string

// buildVersion marks a build without make, whose commit may be later than the release.
func buildVersion() string {
	if version != "" {
		return version
	}
	if info, ok := debug.ReadBuildInfo(); ok && info.Main.Version == "v"+packaging.Version() { // from `go install`
		return packaging.Version()
	}
	return packaging.Version() + "+dev"
}

func main() {
	// A reader that goes away must not end a run half-way: writes to it fail, and
	// the run goes on.
	signal.Ignore(syscall.SIGPIPE)
	ends := []os.Signal{os.Interrupt, syscall.SIGTERM}
	if !signal.Ignored(syscall.SIGHUP) { // as nohup has it
		ends = append(ends, syscall.SIGHUP)
	}
	ctx, stop := signal.NotifyContext(context.Background(), ends...)
	code := cli.Run(ctx, command.Env{
		Args:    os.Args[1:],
		Stdin:   os.Stdin,
		Stdout:  os.Stdout,
		Stderr:  os.Stderr,
		Getenv:  os.Getenv,
		Version: buildVersion(),
		Root:    os.Geteuid() == 0,
	})
	stop()
	os.Exit(code)
}
