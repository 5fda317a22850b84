package setup

import (
	"cmp"
	"context"
	"debug/buildinfo"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/holdfast-db/holdfast/internal/lab/place"
)

// ErrMissing is wrapped by errors about a program that cannot be found, or is too old.
var ErrMissing = errors.New("a program is not installed")

// versionLimit bounds the wait for the version of a program on this machine.
const versionLimit = 30 * time.Second

// tooOldError is an ErrMissing that does not say "not installed".
type tooOldError string

func (e tooOldError) Error() string { return string(e) }
func (tooOldError) Unwrap() error   { return ErrMissing }

// Program is a third-party program that a setup runs.
type Program struct {
	Name    string
	Package string // the Debian package, if there is one
	Install string // how to install it otherwise
	// Portable marks a single binary, which the lab copies from its own machine to the hosts.
	Portable bool
	MinMajor int    // the oldest major version that the setup can use, or 0
	IfTooOld string // what to do about an older one
}

func (p Program) missing(where string) error {
	return fmt.Errorf("%w: %s is not on the PATH of %s; %s", ErrMissing, p.Name, where, cmp.Or(p.Install, "install the Debian package "+p.Package))
}

// Local returns the program's path on this machine: on PATH, beside this binary, or where
// `make deps` puts it in the checkout that holds this binary.
func (p Program) Local() (string, error) {
	if found, err := exec.LookPath(p.Name); err == nil {
		return found, nil
	}
	if self, err := os.Executable(); err == nil && p.Portable {
		for _, pattern := range []string{"../" + p.Name, "../.tools/" + p.Name + "-v*", "../../.tools/" + p.Name + "-v*"} {
			if found, _ := filepath.Glob(filepath.Join(self, pattern)); len(found) > 0 {
				return found[len(found)-1], nil
			}
		}
	}
	return "", p.missing("this machine")
}

// CheckLocal fails unless this machine has the program, in a version that the setup can use.
func (p Program) CheckLocal() error {
	found, err := p.Local()
	if err != nil || p.MinMajor == 0 {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), versionLimit)
	defer cancel()
	out, err := exec.CommandContext(ctx, found, "--version").Output()
	if err != nil {
		return fmt.Errorf("version of %s: %w", p.Name, err)
	}
	return p.checkVersion("this machine", parseVersion(out))
}

func (p Program) checkVersion(where, version string) error {
	first, _, _ := strings.Cut(version, ".")
	if major, _ := strconv.Atoi(first); major >= p.MinMajor {
		return nil
	}
	return tooOldError(fmt.Sprintf("the setup needs %s %d or later, and %s has %s; %s", p.Name, p.MinMajor, where, version, p.IfTooOld))
}

// VersionOn returns the version that the program prints on h.
func (p Program) VersionOn(ctx context.Context, h place.Host) (string, error) {
	out, err := h.Run(ctx, place.Cmd{Path: p.Name, Args: []string{"--version"}})
	if err != nil {
		return "", fmt.Errorf("version of %s: %w", p.Name, err)
	}
	return parseVersion(out), nil
}

// parseVersion returns the last word of the first line.
func parseVersion(out []byte) string {
	first, _, _ := strings.Cut(string(out), "\n")
	fields := strings.Fields(first)
	if len(fields) == 0 {
		return "an unknown version"
	}
	return fields[len(fields)-1]
}

// On returns the program's path on h. A Portable program of this machine is preferred and
// copied to h's RunDir, so the path is valid only until h loses power.
func (p Program) On(ctx context.Context, h place.Host) (string, error) {
	if p.Portable {
		if local, err := p.Local(); err == nil {
			return p.copyTo(ctx, h, local)
		}
	}
	found, err := Shell(ctx, h, `command -v "$1" || true`, p.Name)
	if err == nil && found == "" {
		err = p.missing(h.Name())
	}
	return found, err
}

func (p Program) copyTo(ctx context.Context, h place.Host, local string) (string, error) {
	to := path.Join(h.RunDir(), p.Name)
	if have, err := Shell(ctx, h, `[ ! -x "$1" ] || echo yes`, to); err != nil || have != "" {
		return to, err
	}
	f, err := os.Open(local)
	if err != nil {
		return "", err
	}
	defer func() { _ = f.Close() }()
	cmd := ShellCmd(`cat > "$1.part" && chmod 700 "$1.part" && mv "$1.part" "$1"`, to)
	cmd.Stdin = f
	if _, err := h.Run(ctx, cmd); err != nil {
		return "", fmt.Errorf("copy %s to %s: %w", p.Name, h.Name(), err)
	}
	return to, nil
}

// ModuleVersion returns the version of this machine's copy of a Go program, or "". After
// `go install`, many programs do not print their own.
func (p Program) ModuleVersion() string {
	if local, err := p.Local(); err == nil {
		if info, err := buildinfo.ReadFile(local); err == nil && strings.HasPrefix(info.Main.Version, "v") {
			return info.Main.Version
		}
	}
	return ""
}

// Require checks that every host has the programs, in versions that the setup can use.
func Require(ctx context.Context, hosts []place.Host, programs ...Program) error {
	for _, h := range hosts {
		for _, p := range programs {
			if err := p.checkOn(ctx, h); err != nil {
				return err
			}
		}
	}
	return nil
}

func (p Program) checkOn(ctx context.Context, h place.Host) error {
	if _, err := p.On(ctx, h); err != nil || p.MinMajor == 0 {
		return err
	}
	version, err := p.VersionOn(ctx, h)
	if err != nil {
		return err
	}
	return p.checkVersion(h.Name(), version)
}
