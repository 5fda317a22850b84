package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// SettingsCheck is what a postgres program says about a set of server settings.
type SettingsCheck struct {
	Version   string // such as 15.14
	Rejected  []RejectedSetting
	Unchecked []string // settings that take effect only when an extension is loaded
}

// RejectedSetting is a setting with PostgreSQL's message and hint.
type RejectedSetting struct{ Name, Reason string }

var serverMessage = regexp.MustCompile(`(?m)(?:FATAL|DETAIL|HINT):  (.*?)\.?$`)

// CheckSettings has `postgres -C` parse the settings, which needs no data
// directory and starts no server. Under root the program runs as osUser, or as
// nobody if that user does not exist. An error means that nothing was checked.
func CheckSettings(ctx context.Context, binDir, osUser string, settings map[string]string) (SettingsCheck, error) {
	var check SettingsCheck
	attr, err := unprivileged(osUser)
	if err != nil {
		return check, err
	}
	run := func(names ...string) ([]byte, error) {
		args := []string{"-C", "server_version", "-D", "/", "-c", "config_file=" + os.DevNull}
		for _, name := range names {
			args = append(args, "-c", name+"="+settings[name])
		}
		cmd := exec.CommandContext(ctx, filepath.Join(binDir, "postgres"), args...)
		cmd.Dir, cmd.Env, cmd.SysProcAttr = "/", []string{"LC_ALL=C"}, attr
		return cmd.Output()
	}
	names := slices.Sorted(maps.Keys(settings))
	version, together := run(names...) // the common case takes one run, which keeps an agent's start short
	if together != nil {
		if version, err = run(); err != nil {
			return check, fmt.Errorf("run postgres in %s: %w", binDir, err)
		}
	}
	check.Version, _, _ = strings.Cut(strings.TrimSpace(string(version)), " ")
	for _, name := range names {
		if strings.Contains(name, ".") || strings.HasSuffix(name, "_preload_libraries") {
			check.Unchecked = append(check.Unchecked, name)
		}
	}
	if together == nil {
		return check, nil
	}
	for _, name := range names {
		if _, err := run(name); err != nil {
			check.Rejected = append(check.Rejected, RejectedSetting{name, rejection(err)})
		}
	}
	if len(check.Rejected) == 0 { // each is valid alone, but they conflict
		check.Rejected = []RejectedSetting{{"*", rejection(together)}}
	}
	return check, ctx.Err()
}

// rejection extracts the server's messages from a failed run.
func rejection(err error) string {
	var parts []string
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		for _, m := range serverMessage.FindAllSubmatch(exit.Stderr, -1) {
			parts = append(parts, string(m[1]))
		}
	}
	if len(parts) == 1 {
		parts = append(parts, "Correct or remove the setting")
	}
	return cmp.Or(strings.Join(parts, ". "), err.Error())
}

func unprivileged(name string) (*syscall.SysProcAttr, error) {
	if os.Geteuid() != 0 {
		return &syscall.SysProcAttr{}, nil
	}
	u, err := user.Lookup(name)
	if err != nil || u.Uid == "0" {
		if u, err = user.Lookup("nobody"); err != nil {
			return nil, fmt.Errorf("find a user other than root to run postgres: %w", err)
		}
	}
	uid, uidErr := strconv.ParseUint(u.Uid, 10, 32)
	gid, gidErr := strconv.ParseUint(u.Gid, 10, 32)
	return &syscall.SysProcAttr{Credential: &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}}, errors.Join(uidErr, gidErr)
}
