package application

import (
	"context"
	"os/exec"
	"regexp"

	"github.com/holdfast-db/holdfast/internal/sqlite/errkind"
)

var programName = regexp.MustCompile(`^\s*(?:exec\s+)?([\w./][\w./+-]*)(?:\s|$)`)

// CheckCommand finds a syntax error or a missing program in --exec without running it.
func CheckCommand(ctx context.Context, command string, environ []string) error {
	shell := func(args ...string) error {
		cmd := exec.CommandContext(ctx, "/bin/sh", args...)
		cmd.Env = environ
		return cmd.Run()
	}
	if shell("-n", "-c", command) != nil {
		return errkind.Refuse("--exec is not a valid shell command: fix it and restart the standby")
	}
	if m := programName.FindStringSubmatch(command); m != nil && shell("-c", `command -v "$0" && case $0 in */*) test -x "$0"; esac`, m[1]) != nil {
		return errkind.Refuse("--exec names %s, which this host cannot run: install it, or fix the command and restart the standby", m[1])
	}
	return nil
}
